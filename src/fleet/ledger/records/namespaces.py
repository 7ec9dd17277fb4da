"""Namespaces and the hashes of their keys. A deleted namespace keeps its row, so its name never gets a new owner.

If the reply to a COMMIT is lost, a locking read waits for that transaction and shows its result. A salted hash is
unique, so it identifies the write.
"""

from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import events, idempotency
from fleet.ledger.records.idempotency import Keyed
from fleet.model.errors import Conflict
from fleet.model.timestamps import iso

EXPIRED_KEPT_SECONDS: Final = 7 * 86_400
"""How long an expired key is still listed; then the reconciler removes it."""

_NAMESPACE = "SELECT name, created_at, deleted_at FROM namespaces"
GET = Sql(f"{_NAMESPACE} WHERE name = :name")
LOCK = Sql(f"{_NAMESPACE} WHERE name = :name {{for_update}}")
LIST = Sql(f"{_NAMESPACE} WHERE deleted_at IS NULL AND name > :after ORDER BY name LIMIT :limit")
INSERT = Sql("INSERT INTO namespaces (name, created_at) VALUES (:name, {now})")
INSERT_MISSING = Sql("INSERT {ignore} INTO namespaces (name, created_at) VALUES (:name, {now})")
DELETE = Sql("""
    UPDATE namespaces SET deleted_at = {now} WHERE name = :name AND deleted_at IS NULL
    AND NOT EXISTS (SELECT 1 FROM instances WHERE instances.namespace = :name AND instances.state <> 'deleted')
    AND NOT EXISTS (SELECT 1 FROM disk_snapshots s WHERE s.namespace = :name AND s.state = 'ready')
""")
LIVE_INSTANCES = Sql("SELECT COUNT(*) FROM instances WHERE namespace = :name AND state <> 'deleted'")
SNAPSHOTS = Sql("SELECT COUNT(*) FROM disk_snapshots WHERE namespace = :name AND state = 'ready'")
DELETE_KEYS = Sql("DELETE FROM namespace_keys WHERE namespace = :namespace")
# Locks the namespace. This serializes changes to its keys with each other and with its deletion.
TOUCH = Sql("UPDATE namespaces SET created_at = created_at WHERE name = :name AND deleted_at IS NULL")
_KEY = """
    SELECT name, key_hash, created_at, expires_at, expires_at <= {now} AS expired,
        CASE WHEN former_ends_at > {now} THEN former_ends_at END AS former_ends_at
    FROM namespace_keys WHERE namespace = :namespace
"""
KEYS = Sql(f"{_KEY} AND name > :after ORDER BY name LIMIT :limit")
KEY = Sql(f"{_KEY} AND name = :name")
LOCK_KEY = Sql(f"{_KEY} AND name = :name {{for_update}}")
_DELETE_KEY = "DELETE FROM namespace_keys WHERE namespace = :namespace AND name = :name"
DELETE_KEY = Sql(_DELETE_KEY)
DELETE_EXPIRED_KEY = Sql(f"{_DELETE_KEY} AND expires_at <= {{now}} - :age_us")
LONG_EXPIRED = Sql("""
    SELECT namespace, name FROM namespace_keys WHERE expires_at < {now} - :age_us ORDER BY expires_at LIMIT :batch
""")
# The earlier of two ends, where NULL means never.
_EXPIRY = """
    CASE WHEN :lifetime_us IS NULL OR :not_after_us < {now} + :lifetime_us THEN :not_after_us
    ELSE {now} + :lifetime_us END
"""
_INTO_KEYS = "INTO namespace_keys (namespace, name, key_hash, created_at, expires_at)"
INSERT_KEY = Sql(f"INSERT {_INTO_KEYS} VALUES (:namespace, :name, :key_hash, {{now}}, {_EXPIRY})")
REPLACE_KEY = Sql(f"REPLACE {_INTO_KEYS} VALUES (:namespace, :name, :key_hash, {{now}}, NULL)")
ROTATE_KEY = Sql(f"""
    UPDATE namespace_keys SET key_hash = :key_hash, selector = :selector, created_at = {{now}},
        expires_at = {_EXPIRY}, former_hash = '', former_created_at = NULL, former_ends_at = NULL
    WHERE namespace = :namespace AND name = :name
""")
KEEP_FORMER = Sql("""
    UPDATE namespace_keys SET former_hash = :key_hash, former_created_at = :created_at, former_ends_at = :ends_at
    WHERE namespace = :namespace AND name = :name
""")
OTHER_USABLE_KEYS = Sql("""
    SELECT COUNT(*) FROM namespace_keys
    WHERE namespace = :namespace AND name <> :name AND (expires_at IS NULL OR expires_at > {now})
""")
CREDENTIALS = Sql("""
    SELECT k.*, {now} AS now FROM namespace_keys k JOIN namespaces n ON n.name = k.namespace
    WHERE k.namespace = :namespace AND n.deleted_at IS NULL AND (k.expires_at IS NULL OR k.expires_at > {now})
    AND (k.name = :name OR k.name LIKE :pattern) ORDER BY k.name LIMIT 16
""")
# Tombstones share the `config` table with the secrets, under names that no listing shows.
_TOMBSTONE: Final = "secret.revoked."
INSERT_TOMBSTONE = Sql("REPLACE INTO config (name, value, updated_at) VALUES (:name, :key_hash, {now})")
TOMBSTONES = Sql("SELECT value FROM config WHERE name LIKE :pattern")


@dataclass(frozen=True, slots=True)
class NamespaceView:
    name: str
    created_at_us: int
    deleted_at_us: int | None = None


@dataclass(frozen=True, slots=True)
class KeyView:
    """A key without its secret. The secret before the last rotation is valid until `former_ends_at_us`."""

    namespace: str
    name: str
    created_at_us: int
    expires_at_us: int | None
    expired: bool = False
    former_ends_at_us: int | None = None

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

    def may_match(self, selector: str) -> bool:
        """Choose one of a rotated key's two secrets, so that a login verifies only one hash."""
        if not self.selector:
            return True
        return selector != self.selector if self.former else selector == self.selector


def get(db: Database, name: str, *, deleted: bool = False) -> NamespaceView | None:
    with db.read() as conn:
        row = GET.run(conn, name=name).first()
    return _view(row) if row and (deleted or row.deleted_at is None) else None


def listing(db: Database, limit: int, after: str = "") -> list[NamespaceView]:
    with db.read() as conn:
        return [_view(row) for row in LIST.run(conn, limit=limit, after=after)]


def create(db: Database, name: str, keyed: Keyed | None = None, *, by: str = "") -> NamespaceView:
    """Raise Conflict if a namespace has or had this name."""
    attempts: list[NamespaceView] = []

    def work(conn: Connection) -> NamespaceView:
        INSERT.run(conn, name=name)
        events.record(conn, "namespace", name, "namespace created", {}, by=by)
        attempts.append(_view(GET.run(conn, name=name).one()))
        idempotency.keep(conn, keyed, asdict(attempts[-1]))
        return attempts[-1]

    try:
        return db.unit(work, on_lost=lambda: found if (found := _read_back(db, name)) in attempts else None)
    except IntegrityError:
        existing = get(db, name, deleted=True)
        if existing is None:
            raise
    if existing.deleted_at_us is None:
        raise Conflict(f"namespace {name} exists already", state="exists")
    detail = f"the name {name} belonged to a namespace that was deleted and stays reserved; choose another name"
    raise Conflict(detail, state="deleted")


def ensure(db: Database, name: str) -> None:
    db.unit(lambda conn: INSERT_MISSING.run(conn, name=name).rowcount)


def delete(db: Database, name: str, *, by: str = "") -> bool:
    """Delete a namespace and its keys. Return False if it does not exist; raise Conflict if it is not empty."""
    attempted = False

    def work(conn: Connection) -> bool:
        nonlocal attempted
        if DELETE.run(conn, name=name).rowcount:
            DELETE_KEYS.run(conn, namespace=name)
            events.record(conn, "namespace", name, "namespace deleted", {}, by=by)
            attempted = True
            return True
        if count := LIVE_INSTANCES.run(conn, name=name).scalar_one():
            held = "1 instance; delete it first" if count == 1 else f"{count} instances; delete them first"
            raise Conflict(f"namespace {name} still holds {held}", state="in_use", instances=count)
        if count := SNAPSHOTS.run(conn, name=name).scalar_one():
            held = "1 snapshot; delete it first" if count == 1 else f"{count} snapshots; delete them first"
            raise Conflict(f"namespace {name} still holds {held}", state="in_use", snapshots=count)
        return False

    def committed() -> bool | None:
        found = _read_back(db, name) if attempted else None
        return True if found and found.deleted_at_us is not None else None

    return db.unit(work, on_lost=committed)


def keys(db: Database, namespace: str, limit: int, after: str = "") -> list[KeyView]:
    with db.read() as conn:
        return [_key_view(namespace, row) for row in KEYS.run(conn, namespace=namespace, limit=limit, after=after)]


def create_key(
    db: Database, namespace: str, name: str, secret: KeySecret, *, keyed: Keyed | None = None, by: str = ""
) -> KeyView | None:
    """Store a key, replacing an expired one of that name. Return None if the namespace does not exist."""
    where = {"namespace": namespace, "name": name}

    def work(conn: Connection) -> KeyView | None:
        if not TOUCH.run(conn, name=namespace).rowcount:
            return None
        DELETE_EXPIRED_KEY.run(conn, where, age_us=0)
        if LOCK_KEY.run(conn, where).first():
            advice = "rotate it for a new secret, or delete it first"
            raise Conflict(f"namespace {namespace} already has a key named {name}; {advice}", state="exists")
        INSERT_KEY.run(conn, where | secret._asdict())
        return _record(conn, where, "key created", keyed, by)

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
        old = LOCK_KEY.run(conn, where).first() if TOUCH.run(conn, name=namespace).rowcount else None
        if old is None:
            return None
        if grace_us and old.former_ends_at is not None:
            detail = (
                f"the previous secret of key {name} of namespace {namespace} is valid until {iso(old.former_ends_at)}"
            )
            raise Conflict(f"{detail}; wait, or rotate without a grace period to revoke both", state="rotating")
        values = secret._asdict()
        if same_lifetime:
            values["lifetime_us"] = None if old.expires_at is None else old.expires_at - old.created_at
        ROTATE_KEY.run(conn, where | values)
        if grace_us and not old.expired:
            new = KEY.run(conn, where).one()
            ends_at = min(end for end in (new.created_at + grace_us, old.expires_at, new.expires_at) if end is not None)
            KEEP_FORMER.run(conn, where, key_hash=old.key_hash, created_at=old.created_at, ends_at=ends_at)
        return _record(conn, where, "key rotated", keyed, by, grace_seconds=grace_us // 1_000_000)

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
    """Return False if the key does not exist. `keep_one` protects the last usable key; `tombstone` keeps its hash."""
    where = {"namespace": namespace, "name": name}
    hashes: list[str] = []

    def work(conn: Connection) -> bool:
        if keep_one:
            TOUCH.run(conn, name=namespace)
        row = LOCK_KEY.run(conn, where).first()
        if row is None:
            return False
        if keep_one and not row.expired and not OTHER_USABLE_KEYS.run(conn, where).scalar_one():
            detail = f"key {name} is the last usable one of namespace {namespace}; create another one first"
            raise Conflict(detail, state="last_key")
        DELETE_KEY.run(conn, where)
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
    for row in LONG_EXPIRED.run(conn, binds).all():
        if DELETE_EXPIRED_KEY.run(conn, binds, namespace=row.namespace, name=row.name).rowcount:
            events.record(conn, "namespace", row.namespace, "expired key removed", {"key": row.name}, by="reconciler")
            removed += 1
    return removed


def credentials(db: Database, namespace: str, name: str, *, pattern: str = "") -> list[Credential]:
    """Return the valid secrets of the key `name` and of the keys whose names are LIKE `pattern`."""
    found = []
    with db.read() as conn:
        for row in CREDENTIALS.run(conn, namespace=namespace, name=name, pattern=pattern):
            left_us = None if row.expires_at is None else row.expires_at - row.now
            current = (row.key_hash, row.created_at, row.expires_at, left_us)
            found.append(Credential(row.name, *current, row.selector, former=False))
            if row.former_ends_at is not None and row.former_ends_at > row.now:
                former = (row.former_hash, row.former_created_at, row.former_ends_at, row.former_ends_at - row.now)
                found.append(Credential(row.name, *former, row.selector, former=True))
    return found


def _record(
    conn: Connection, where: dict[str, str], message: str, keyed: Keyed | None, by: str, **more: int
) -> KeyView:
    """Write the event and the idempotent answer for a key that was just stored."""
    key = _key_view(where["namespace"], KEY.run(conn, where).one())
    seconds = None if key.expires_at_us is None else (key.expires_at_us - key.created_at_us) // 1_000_000
    payload = {"key": key.name, "lifetime_seconds": seconds, **more}
    events.record(conn, "namespace", key.namespace, message, payload, by=by)
    idempotency.keep(conn, keyed, asdict(key))
    return key


def _read_back(db: Database, name: str) -> NamespaceView | None:
    row = db.unit(lambda conn: LOCK.run(conn, name=name).first())
    return _view(row) if row else None


def _read_key_back(db: Database, where: dict[str, str], key_hash: str) -> KeyView | None:
    row = db.unit(lambda conn: LOCK_KEY.run(conn, where).first())
    return _key_view(where["namespace"], row) if row and row.key_hash == key_hash else None


def _view(row: Any) -> NamespaceView:
    return NamespaceView(row.name, row.created_at, row.deleted_at)


def _key_view(namespace: str, row: Any) -> KeyView:
    return KeyView(namespace, row.name, row.created_at, row.expires_at, bool(row.expired), row.former_ends_at)
