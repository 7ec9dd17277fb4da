"""The hashes of the namespaces' keys.

If the reply to a COMMIT is lost, a locking read waits for that transaction and shows its result. The hash of a
key identifies the write.
"""

from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.access.key_tables import KEY_TABLES, ORDINARY, READ_ONLY, KeyTable
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.errors import Conflict
from fleet.model.timestamps import iso

EXPIRED_KEPT_SECONDS: Final = 7 * 86_400
"""How long an expired key is still listed; then the reconciler removes it."""

REPLACE_KEY = Sql("""
    REPLACE INTO namespace_keys (namespace, name, key_hash, created_at, expires_at)
    VALUES (:namespace, :name, :key_hash, {now}, NULL)
""")
OTHER_USABLE_KEYS = Sql("""
    SELECT COUNT(*) FROM namespace_keys
    WHERE namespace = :namespace AND name <> :name AND (expires_at IS NULL OR expires_at > {now})
""")
# Tombstones share the `config` table with the secrets, under names that no listing shows.
_TOMBSTONE: Final = "secret.revoked."
INSERT_TOMBSTONE = Sql("REPLACE INTO config (name, value, updated_at) VALUES (:name, :key_hash, {now})")
TOMBSTONES = Sql("SELECT value FROM config WHERE name LIKE :pattern")


@dataclass(frozen=True, slots=True)
class KeyView:
    """A key without its secret. The secret before the last rotation is valid until `former_ends_at_us`."""

    namespace: str
    name: str
    created_at_us: int
    expires_at_us: int | None
    expired: bool = False
    former_ends_at_us: int | None = None
    read_only: bool = False

    @property
    def state(self) -> str:
        return "expired" if self.expired else "active"


class KeySecret(NamedTuple):
    """A secret to store. It expires after `lifetime_us` or at `not_after_us`, whichever comes first; None is never."""

    key_hash: str
    lifetime_us: int | None = None
    selector: str = ""
    not_after_us: int | None = None


class Credential(NamedTuple):
    """A valid secret: a key's current one, or its `former` one. `selector` is that of the current one, if rotated."""

    name: str
    key_hash: str
    created_at_us: int
    expires_at_us: int | None
    left_us: int | None
    selector: str
    former: bool
    read_only: bool = False

    def may_match(self, selector: str) -> bool:
        """Choose one of a rotated key's two secrets, so that a login verifies only one hash."""
        if not self.selector:
            return True
        return selector != self.selector if self.former else selector == self.selector


class _LockedKey(NamedTuple):
    table: KeyTable
    row: Any


def listing(db: Database, namespace: str, limit: int, after: str = "") -> list[KeyView]:
    found = []
    with db.read() as conn:
        for table in KEY_TABLES:
            rows = table.page.run(conn, namespace=namespace, limit=limit, after=after)
            found += [_key_view(table, namespace, row) for row in rows]
    return sorted(found, key=lambda key: key.name)[:limit]


def create_key(
    db: Database,
    namespace: str,
    name: str,
    secret: KeySecret,
    *,
    read_only: bool = False,
    keyed: Keyed | None = None,
    by: str = "",
) -> KeyView | None:
    """Store a key, replacing an expired one of that name. Return None if the namespace does not exist."""
    where = {"namespace": namespace, "name": name}
    own_table = READ_ONLY if read_only else ORDINARY

    def work(conn: Connection) -> KeyView | None:
        if not namespaces.TOUCH.run(conn, name=namespace).rowcount:
            return None
        for table in KEY_TABLES:
            table.delete_expired.run(conn, where, age_us=0)
        if _lock_key(conn, where) is not None:
            advice = "rotate it for a new secret, or delete it first"
            raise Conflict(f"namespace {namespace} already has a key named {name}; {advice}", state="exists")
        own_table.insert.run(conn, where | secret._asdict())
        return _record(conn, own_table, where, "key created", keyed, by)

    return db.unit(work, on_lost=lambda: _read_key_back(db, where, secret.key_hash))


def rotate_key(
    db: Database,
    namespace: str,
    name: str,
    secret: KeySecret,
    *,
    grace_us: int,
    same_lifetime: bool,
    keyed: Keyed | None = None,
    by: str = "",
) -> KeyView | None:
    """Replace a key's secret; the old one stays valid for `grace_us`. Return None if the key does not exist.

    With `same_lifetime`, the old secret's lifetime replaces `secret.lifetime_us`.
    """
    where = {"namespace": namespace, "name": name}

    def work(conn: Connection) -> KeyView | None:
        locked = _lock_key(conn, where) if namespaces.TOUCH.run(conn, name=namespace).rowcount else None
        if locked is None:
            return None
        table, old = locked
        if grace_us and old.former_ends_at is not None:
            detail = (
                f"the previous secret of key {name} of namespace {namespace} is valid until {iso(old.former_ends_at)}"
            )
            raise Conflict(f"{detail}; wait, or rotate without a grace period to revoke both", state="rotating")
        values = secret._asdict()
        if same_lifetime:
            values["lifetime_us"] = None if old.expires_at is None else old.expires_at - old.created_at
        table.rotate.run(conn, where | values)
        if grace_us and not old.expired:
            new = table.get.run(conn, where).one()
            ends_at = min(end for end in (new.created_at + grace_us, old.expires_at, new.expires_at) if end is not None)
            table.keep_former.run(conn, where, key_hash=old.key_hash, created_at=old.created_at, ends_at=ends_at)
        return _record(conn, table, where, "key rotated", keyed, by, grace_seconds=grace_us // 1_000_000)

    return db.unit(work, on_lost=lambda: _read_key_back(db, where, secret.key_hash))


def replace_key(db: Database, namespace: str, name: str, key_hash: str, *, by: str = "") -> None:
    """Store a key that never expires, replacing any key of that name."""

    def work(conn: Connection) -> None:
        REPLACE_KEY.run(conn, namespace=namespace, name=name, key_hash=key_hash)
        events.record(conn, "namespace", namespace, "key replaced", {"key": name}, by=by)

    db.unit(work)


def delete_key(
    db: Database, namespace: str, name: str, *, keep_one: bool = False, tombstone: bool = False, by: str = ""
) -> bool:
    """Return False if the key does not exist.

    `keep_one` protects the last usable key that is not read-only. `tombstone` keeps the key's hash.
    """
    where = {"namespace": namespace, "name": name}
    hashes: list[str] = []

    def work(conn: Connection) -> bool:
        if keep_one:
            namespaces.TOUCH.run(conn, name=namespace)
        locked = _lock_key(conn, where)
        if locked is None:
            return False
        row = locked.row
        is_usable = not (row.expired or locked.table.read_only)
        if keep_one and is_usable and not OTHER_USABLE_KEYS.run(conn, where).scalar_one():
            advice = "create another one first, without --read-only"
            raise Conflict(f"key {name} is the last usable one of namespace {namespace}; {advice}", state="last_key")
        for table in KEY_TABLES:
            table.delete.run(conn, where)
        if tombstone:
            INSERT_TOMBSTONE.run(conn, name=_TOMBSTONE + row.key_hash[-32:], key_hash=row.key_hash)
        events.record(conn, "namespace", namespace, "key deleted", {"key": name}, by=by)
        hashes.append(row.key_hash)
        return True

    return db.unit(work, on_lost=lambda: True if hashes and not _read_key_back(db, where, hashes[-1]) else None)


def tombstones(db: Database) -> list[str]:
    """Return the hashes of the deleted keys that must never be registered again."""
    with db.read() as conn:
        return list(TOMBSTONES.run(conn, pattern=f"{_TOMBSTONE}%").scalars())


def forget_expired_keys(conn: Connection, binds: dict[str, Any]) -> int:
    """Remove at most `batch` keys that expired `age_us` ago, oldest first. Return their number."""
    removed = 0
    for table in KEY_TABLES:
        for row in table.long_expired.run(conn, binds, batch=binds["batch"] - removed).all():
            if table.delete_expired.run(conn, binds, namespace=row.namespace, name=row.name).rowcount:
                payload = {"key": row.name}
                events.record(conn, "namespace", row.namespace, "expired key removed", payload, by="reconciler")
                removed += 1
    return removed


def credentials(db: Database, namespace: str, name: str, *, pattern: str = "") -> list[Credential]:
    """Return the valid secrets of the key `name` and of the keys whose names are LIKE `pattern`."""
    with db.read() as conn:
        for table in KEY_TABLES:
            rows = table.credentials.run(conn, namespace=namespace, name=name, pattern=pattern).all()
            if rows:
                return [credential for row in rows for credential in _credentials_of(table, row)]
    return []


def credential_with_hash(db: Database, namespace: str, key_hash: str) -> Credential | None:
    with db.read() as conn:
        for table in KEY_TABLES:
            for row in table.with_hash.run(conn, namespace=namespace, key_hash=key_hash).all():
                for credential in _credentials_of(table, row):
                    if credential.key_hash == key_hash:
                        return credential
    return None


def _credentials_of(table: KeyTable, row: Any) -> list[Credential]:
    current = Credential(
        name=row.name,
        key_hash=row.key_hash,
        created_at_us=row.created_at,
        expires_at_us=row.expires_at,
        left_us=None if row.expires_at is None else row.expires_at - row.now,
        selector=row.selector,
        former=False,
        read_only=table.read_only,
    )
    if row.former_ends_at is None or row.former_ends_at <= row.now:
        return [current]
    former = current._replace(
        key_hash=row.former_hash,
        created_at_us=row.former_created_at,
        expires_at_us=row.former_ends_at,
        left_us=row.former_ends_at - row.now,
        former=True,
    )
    return [current, former]


def _lock_key(conn: Connection, where: dict[str, str]) -> _LockedKey | None:
    for table in KEY_TABLES:
        row = table.lock.run(conn, where).first()
        if row is not None:
            return _LockedKey(table, row)
    return None


def _record(
    conn: Connection, table: KeyTable, where: dict[str, str], message: str, keyed: Keyed | None, by: str, **more: int
) -> KeyView:
    """Write the event and the idempotent answer for a key that was just stored."""
    key = _key_view(table, where["namespace"], table.get.run(conn, where).one())
    seconds = None if key.expires_at_us is None else (key.expires_at_us - key.created_at_us) // 1_000_000
    payload = {"key": key.name, "lifetime_seconds": seconds, **more}
    answer = asdict(key)
    if key.read_only:
        payload["read_only"] = True
    else:
        del answer["read_only"]  # compat(0.1.0): its API may get the retry, and fails on an unknown field
    events.record(conn, "namespace", key.namespace, message, payload, by=by)
    idempotency.keep(conn, keyed, answer)
    return key


def _read_key_back(db: Database, where: dict[str, str], key_hash: str) -> KeyView | None:
    locked = db.unit(lambda conn: _lock_key(conn, where))
    if locked is None or locked.row.key_hash != key_hash:
        return None
    return _key_view(locked.table, where["namespace"], locked.row)


def _key_view(table: KeyTable, namespace: str, row: Any) -> KeyView:
    return KeyView(
        namespace=namespace,
        name=row.name,
        created_at_us=row.created_at,
        expires_at_us=row.expires_at,
        expired=bool(row.expired),
        former_ends_at_us=row.former_ends_at,
        read_only=table.read_only,
    )
