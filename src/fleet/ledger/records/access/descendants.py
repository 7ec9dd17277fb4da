"""The keys, node tokens and grants that a key or a person has made, also through other keys.

Each function needs `access_lock.take` in its transaction, so that no secret is made between finding and deleting.
"""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records import events
from fleet.ledger.records.access import grants, revocations
from fleet.ledger.records.access.lineages import Lineage
from fleet.ledger.records.access.revocations import Kind, Revocation, secret_subject
from fleet.model.access.actor import Actor
from fleet.model.access.descendants import Descendants, MadeKey
from fleet.model.errors import Conflict
from fleet.names import SYSTEM

_NAMED: Final = "namespace = :namespace AND name = :name"
_UNEXPIRED: Final = "(expires_at IS NULL OR expires_at > {now})"
KEYS = Sql(f"""
    SELECT namespace, name, lineage, former_lineage FROM namespace_keys
    WHERE {_UNEXPIRED} [AND namespace = :scope]
        AND (INSTR(lineage, :ancestor) > 0 OR (former_ends_at > {{now}} AND INSTR(former_lineage, :ancestor) > 0))
    ORDER BY namespace, name
""")
NODES = Sql("""
    SELECT name FROM nodes WHERE state <> 'deleted' AND token_digest <> '' AND INSTR(token_lineage, :ancestor) > 0
    ORDER BY name
""")
ADMIN_KEYS = Sql(f"""
    SELECT name FROM namespace_keys WHERE namespace = '{SYSTEM}' AND role = 'owner' AND suspended = 0 AND {_UNEXPIRED}
    ORDER BY name
""")
LOCK = Sql(f"SELECT * FROM namespace_keys WHERE {_NAMED} {{for_update}}")
DELETE = Sql(f"DELETE FROM namespace_keys WHERE {_NAMED}")
END_FORMER = Sql(f"""
    UPDATE namespace_keys SET former_hash = '', former_created_at = NULL, former_ends_at = NULL, former_lineage = NULL
    WHERE {_NAMED}
""")


def find(conn: Connection, ancestor: str, scope: str | None = None, *, actor: str) -> Descendants:
    """`ancestor` is a key's id, or a `lineages.person_id`; `actor` is its name in the audit log.

    With a `scope`, return only the keys of that namespace.
    """
    in_json = to_json(ancestor)
    keys = []
    for row in KEYS.all(conn, ancestor=in_json, scope=scope):
        current = Lineage.parse(row["lineage"])
        former_only = ancestor not in current.ancestors
        lineage = Lineage.parse(row["former_lineage"]) if former_only else current
        keys.append(
            MadeKey(namespace=row["namespace"], name=row["name"], made_by=lineage.made_by, former_only=former_only)
        )
    if scope is not None:
        return Descendants(keys=tuple(keys))
    nodes = NODES.scalars(conn, ancestor=in_json)
    granted = grants.created_by(conn, [actor, *(f"{key.namespace}/{key.name}" for key in keys)])
    return Descendants(keys=tuple(keys), nodes=tuple(nodes), grants=tuple(granted))


def delete(conn: Connection, keys: Sequence[MadeKey], *, ancestor_name: str, by: Actor) -> None:
    """Raise Conflict if no admin's key would remain. `ancestor_name` is for the events."""
    of_admin = [key.name for key in keys if key.namespace == SYSTEM and not key.former_only]
    require_admin_key_besides(conn, of_admin, "leave out the descendants, and then delete the unwanted ones by name")
    for key in keys:
        where = {"namespace": key.namespace, "name": key.name}
        row = LOCK.run(conn, where).first()
        if row is None:  # its namespace has just been deleted
            continue
        if key.former_only:
            END_FORMER.run(conn, where)
            revocations.add(conn, [Revocation(Kind.SECRET, secret_subject(row.former_hash, row.former_created_at))])
        else:
            DELETE.run(conn, where)
            revocations.add_key(conn, row)
        message = "former secret ended" if key.former_only else "key deleted"
        events.record(conn, "namespace", key.namespace, message, {"key": key.name, "ancestor": ancestor_name}, by=by)


def require_admin_key_besides(conn: Connection, names: Sequence[str], advice: str) -> None:
    """Only an owner's key counts: a person cannot sign in while the identity provider is down."""
    usable = ADMIN_KEYS.scalars(conn) if names else []
    if not usable or not set(usable) <= set(names):
        return
    if len(usable) == 1:
        detail = f"key {usable[0]} is the last usable one of namespace {SYSTEM}"
    else:
        detail = f"keys {', '.join(usable)} are the last usable ones of namespace {SYSTEM}"
    raise Conflict(f"{detail}; {advice}", state="last_key")
