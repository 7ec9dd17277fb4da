"""The statements on the two tables of keys.

compat(0.1.0): it would give a read-only key all rights, so those are in a table that it does not know (docs/adr/0036).
A name is unique across both, unless that release has reused that of a read-only key for an ordinary one.
"""

from typing import Final

from fleet.ledger.db.statements import FreshSelect, Sql

_NAMED = "namespace = :namespace AND name = :name"
# The earlier of two ends, where NULL means never.
_EXPIRY = """
    CASE WHEN :lifetime_us IS NULL OR :not_after_us < {now} + :lifetime_us THEN :not_after_us
    ELSE {now} + :lifetime_us END
"""


class KeyTable:
    def __init__(self, table: str, *, read_only: bool) -> None:
        self.read_only = read_only
        select = f"""
            SELECT name, key_hash, created_at, expires_at, expires_at <= {{now}} AS expired,
                CASE WHEN former_ends_at > {{now}} THEN former_ends_at END AS former_ends_at
            FROM {table}
        """
        self.page = Sql(f"{select} WHERE namespace = :namespace AND name > :after ORDER BY name LIMIT :limit")
        self.get = Sql(f"{select} WHERE {_NAMED}")
        self.lock = Sql(f"{select} WHERE {_NAMED} {{for_update}}")
        valid = f"""
            SELECT k.*, {{now}} AS now FROM {table} k JOIN namespaces n ON n.name = k.namespace
            WHERE k.namespace = :namespace AND n.deleted_at IS NULL AND (k.expires_at IS NULL OR k.expires_at > {{now}})
        """
        self.credentials = FreshSelect(f"{valid} AND (k.name = :name OR k.name LIKE :pattern) ORDER BY k.name LIMIT 16")
        self.with_hash = FreshSelect(f"{valid} AND :key_hash IN (k.key_hash, k.former_hash) ORDER BY k.name LIMIT 16")
        self.long_expired = Sql(f"""
            SELECT namespace, name FROM {table} WHERE expires_at < {{now}} - :age_us ORDER BY expires_at LIMIT :batch
        """)

        self.insert = Sql(f"""
            INSERT INTO {table} (namespace, name, key_hash, created_at, expires_at)
            VALUES (:namespace, :name, :key_hash, {{now}}, {_EXPIRY})
        """)
        self.rotate = Sql(f"""
            UPDATE {table} SET key_hash = :key_hash, selector = :selector, created_at = {{now}},
                expires_at = {_EXPIRY}, former_hash = '', former_created_at = NULL, former_ends_at = NULL
            WHERE {_NAMED}
        """)
        self.keep_former = Sql(f"""
            UPDATE {table} SET former_hash = :key_hash, former_created_at = :created_at, former_ends_at = :ends_at
            WHERE {_NAMED}
        """)

        self.delete = Sql(f"DELETE FROM {table} WHERE {_NAMED}")
        self.delete_expired = Sql(f"DELETE FROM {table} WHERE {_NAMED} AND expires_at <= {{now}} - :age_us")
        self.delete_all = Sql(f"DELETE FROM {table} WHERE namespace = :namespace")


ORDINARY: Final = KeyTable("namespace_keys", read_only=False)
READ_ONLY: Final = KeyTable("read_only_keys", read_only=True)
KEY_TABLES: Final = (ORDINARY, READ_ONLY)
"""In the order of their locks. If both have a name, the first one counts."""
