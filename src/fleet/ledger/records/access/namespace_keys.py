"""The hashes of the namespaces' keys.

If the reply to a COMMIT is lost, a locking read waits for that transaction and shows its result. The hash of a
key identifies the write.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import FreshWideSelect, Record, Sql
from fleet.ledger.records import events
from fleet.ledger.records.access import access_lock, descendants, lineages, revocations
from fleet.ledger.records.access.lineages import Lineage
from fleet.ledger.records.access.revocations import AT_ONCE, Kind, Revocation
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import RECONCILER, Actor
from fleet.model.access.descendants import Descendants
from fleet.model.access.maker import Maker
from fleet.model.access.rights import OWNER, Rights, Role
from fleet.model.base.timestamps import iso
from fleet.model.errors import Conflict
from fleet.model.expected_values import Values, require_as_expected
from fleet.names import SYSTEM

EXPIRED_KEPT_SECONDS: Final = 7 * 86_400
"""How long an expired key is still listed; then the reconciler removes it."""

_NAMED = "namespace = :namespace AND name = :name"
_SELECT = """
    SELECT name, key_hash, role, tag, suspended, created_at, expires_at, expires_at <= {now} AS expired,
        id, lineage, former_hash, former_created_at,
        CASE WHEN former_ends_at > {now} THEN former_ends_at END AS former_ends_at
    FROM namespace_keys
"""
PAGE = Sql(f"{_SELECT} WHERE namespace = :namespace AND name > :after ORDER BY name LIMIT :limit")
GET = Sql(f"{_SELECT} WHERE {_NAMED}")
LOCK = Sql(f"{_SELECT} WHERE {_NAMED} {{for_update}}")
_OF_SECRETS = """
    k.name, k.key_hash, k.selector, k.role, k.tag, k.suspended, k.created_at, k.expires_at,
    k.former_hash, k.former_created_at, k.former_ends_at, {now} AS now
"""
_VALID = """
    FROM namespace_keys k JOIN namespaces n ON n.name = k.namespace
    WHERE k.namespace = :namespace AND n.deleted_at IS NULL AND (k.expires_at IS NULL OR k.expires_at > {now})
"""
_FIRST = "ORDER BY k.name LIMIT 16"
CREDENTIALS = FreshWideSelect(_OF_SECRETS, f"{_VALID} AND (k.name = :name OR k.name LIKE :pattern) {_FIRST}")
WITH_HASH = FreshWideSelect(_OF_SECRETS, f"{_VALID} AND :key_hash IN (k.key_hash, k.former_hash) {_FIRST}")
LONG_EXPIRED = Sql("""
    SELECT namespace, name FROM namespace_keys WHERE expires_at < {now} - :age_us ORDER BY expires_at LIMIT :batch
""")
# The earlier of two ends, where NULL means never.
_EXPIRY = """
    CASE WHEN :lifetime_us IS NULL OR :not_after_us < {now} + :lifetime_us THEN :not_after_us
    ELSE {now} + :lifetime_us END
"""
INSERT = Sql(f"""
    INSERT INTO namespace_keys (namespace, name, id, lineage, key_hash, role, tag, created_at, expires_at)
    VALUES (:namespace, :name, :id, :lineage, :key_hash, :role, :tag, {{now}}, {_EXPIRY})
""")
ROTATE = Sql(f"""
    UPDATE namespace_keys SET key_hash = :key_hash, selector = :selector, lineage = :lineage, created_at = {{now}},
        expires_at = {_EXPIRY}, suspended = 0,
        former_hash = '', former_created_at = NULL, former_ends_at = NULL, former_lineage = NULL
    WHERE {_NAMED}
""")
KEEP_FORMER = Sql(f"""
    UPDATE namespace_keys SET former_hash = :key_hash, former_created_at = :created_at, former_ends_at = :ends_at,
        former_lineage = :lineage
    WHERE {_NAMED}
""")
DELETE = Sql(f"DELETE FROM namespace_keys WHERE {_NAMED}")
DELETE_EXPIRED = Sql(f"DELETE FROM namespace_keys WHERE {_NAMED} AND expires_at <= {{now}} - :age_us")
REPLACE_KEY = Sql("""
    REPLACE INTO namespace_keys (namespace, name, id, lineage, key_hash, created_at, expires_at)
    VALUES (:namespace, :name, :id, :lineage, :key_hash, {now}, NULL)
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
    role: str = Role.OWNER
    tag: str | None = None
    suspended: bool = False
    made_by: str | None = None
    maker_deleted: bool = False

    @property
    def read_only(self) -> bool:
        return self.role == Role.VIEWER

    @property
    def state(self) -> str:
        if self.expired:
            return "expired"
        return "suspended" if self.suspended else "active"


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
    rights: Rights = OWNER
    suspended: bool = False  # it identifies its holder, but grants nothing

    def may_match(self, selector: str) -> bool:
        """Choose one of a rotated key's two secrets, so that a login verifies only one hash."""
        if not self.selector:
            return True
        return selector != self.selector if self.former else selector == self.selector


def listing(db: Database, namespace: str, limit: int, after: str = "") -> list[KeyView]:
    with db.read() as conn:
        return _key_views(conn, namespace, PAGE.run(conn, namespace=namespace, limit=limit, after=after).all())


def create_key(
    db: Database,
    namespace: str,
    name: str,
    secret: KeySecret,
    *,
    rights: Rights = OWNER,
    maker: Maker | None = None,
    keyed: Keyed | None = None,
    by: Actor,
) -> KeyView | None:
    """Store a key, replacing an expired one of that name. Return None if the namespace does not exist."""
    where = {"namespace": namespace, "name": name}

    def work(conn: Connection) -> KeyView | None:
        if not access_lock.take(conn, namespace):
            return None
        lineage = lineages.of_new_secret(conn, maker, by)
        DELETE_EXPIRED.run(conn, where, age_us=0)
        if LOCK.run(conn, where).first() is not None:
            advice = "rotate it for a new secret, or delete it first"
            raise Conflict(f"namespace {namespace} already has a key named {name}; {advice}", state="exists")
        values = secret._asdict() | {"id": lineages.new_key_id(), "lineage": lineage.stored}
        INSERT.run(conn, where | values, role=rights.role.value, tag=rights.tag_text)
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
    maker: Maker | None = None,
    keyed: Keyed | None = None,
    by: Actor,
) -> KeyView | None:
    """Replace a key's secret; the old one stays valid for `grace_us`. Return None if the key does not exist.

    With `same_lifetime`, the old secret's lifetime replaces `secret.lifetime_us`.
    """
    where = {"namespace": namespace, "name": name}

    def work(conn: Connection) -> KeyView | None:
        old = LOCK.run(conn, where).first() if access_lock.take(conn, namespace) else None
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
        lineage = lineages.of_new_secret(conn, maker, by, key_id=old.id)
        ROTATE.run(conn, where | values, lineage=lineage.stored)
        ends_at = AT_ONCE
        if grace_us and not (old.expired or old.suspended):
            new = GET.run(conn, where).one()
            ends_at = min(end for end in (new.created_at + grace_us, old.expires_at, new.expires_at) if end is not None)
            former = {"key_hash": old.key_hash, "created_at": old.created_at, "lineage": old.lineage}
            KEEP_FORMER.run(conn, where | former, ends_at=ends_at)
        revocations.add_key(conn, old, ends_at)
        return _record(conn, where, "key rotated", keyed, by, grace_seconds=grace_us // 1_000_000)

    return db.unit(work, on_lost=lambda: _read_key_back(db, where, secret.key_hash))


def replace_key(db: Database, namespace: str, name: str, key_hash: str, *, by: Actor) -> None:
    """Store the key of an `ADMIN_KEY_FILE`. It never expires, and replaces any key of that name."""

    def work(conn: Connection) -> None:
        access_lock.take(conn, namespace)
        old = GET.run(conn, namespace=namespace, name=name).first()
        if old is not None and old.key_hash != key_hash:
            revocations.add_key(conn, old)
            revocations.add(conn, [Revocation(Kind.REPLACED_FILE_KEY, old.key_hash)])
        key_id = lineages.new_key_id() if old is None else old.id  # it keeps its descendants, as in a rotation
        REPLACE_KEY.run(conn, namespace=namespace, name=name, id=key_id, lineage=Lineage(by).stored, key_hash=key_hash)
        events.record(conn, "namespace", namespace, "key replaced", {"key": name}, by=by)

    db.unit(work)


def delete_key(
    db: Database,
    namespace: str,
    name: str,
    *,
    with_descendants: bool = False,
    scope: str | None = None,
    tombstone: bool = False,
    expected: Values | None = None,
    by: Actor,
) -> Descendants | None:
    """Return what the key has made in `scope`, or None if the key does not exist. `tombstone` keeps its hash."""
    where = {"namespace": namespace, "name": name}
    attempts: list[tuple[str, Descendants]] = []

    def work(conn: Connection) -> Descendants | None:
        access_lock.take(conn, namespace)
        row = LOCK.run(conn, where).first()
        if row is None:
            return None
        require_as_expected(expected, {"created_at": iso(row.created_at)})
        if namespace == SYSTEM:
            descendants.require_admin_key_besides(conn, [name], "create another one first, with the role owner")
        DELETE.run(conn, where)
        revocations.add_key(conn, row)
        if tombstone:
            add_tombstone(conn, row.key_hash)
            revocations.add(conn, [Revocation(Kind.DELETED_FILE_KEY, row.key_hash)])
        events.record(conn, "namespace", namespace, "key deleted", {"key": name}, by=by)
        made = descendants.find(conn, row.id, scope, actor=f"{namespace}/{name}")
        if with_descendants:
            descendants.delete(conn, made.keys, ancestor_name=f"{namespace}/{name}", by=by)
        attempts.append((row.key_hash, made))
        return made

    def committed() -> Descendants | None:
        if not attempts:
            return None
        key_hash, made = attempts[-1]
        return None if _read_key_back(db, where, key_hash) else made

    return db.unit(work, on_lost=committed)


def add_tombstone(conn: Connection, key_hash: str) -> None:
    INSERT_TOMBSTONE.run(conn, name=_TOMBSTONE + key_hash[-32:], key_hash=key_hash)


def tombstones(db: Database) -> list[str]:
    """Return the hashes of the deleted keys that must never be registered again."""
    with db.read() as conn:
        return list(TOMBSTONES.run(conn, pattern=f"{_TOMBSTONE}%").scalars())


def forget_expired_keys(conn: Connection, binds: dict[str, Any]) -> int:
    """Remove at most `batch` keys that expired `age_us` ago, oldest first. Return their number."""
    removed = 0
    for row in LONG_EXPIRED.run(conn, binds).all():
        if DELETE_EXPIRED.run(conn, binds, namespace=row.namespace, name=row.name).rowcount:
            events.record(conn, "namespace", row.namespace, "expired key removed", {"key": row.name}, by=RECONCILER)
            removed += 1
    return removed


def credentials(db: Database, namespace: str, name: str, *, pattern: str = "") -> list[Credential]:
    """Return the valid secrets of the key `name` and of the keys whose names are LIKE `pattern`."""
    rows = CREDENTIALS.all(db, namespace=namespace, name=name, pattern=pattern)
    return [credential for row in rows for credential in _credentials_of(row)]


def credential_with_hash(db: Database, namespace: str, key_hash: str) -> Credential | None:
    rows = WITH_HASH.all(db, namespace=namespace, key_hash=key_hash)
    valid = (credential for row in rows for credential in _credentials_of(row))
    return next((credential for credential in valid if credential.key_hash == key_hash), None)


def _credentials_of(row: Record) -> list[Credential]:
    current = Credential(
        name=row["name"],
        key_hash=row["key_hash"],
        created_at_us=row["created_at"],
        expires_at_us=row["expires_at"],
        left_us=None if row["expires_at"] is None else row["expires_at"] - row["now"],
        selector=row["selector"],
        former=False,
        rights=Rights.parse(row["role"], row["tag"]),
        suspended=bool(row["suspended"]),
    )
    if row["former_ends_at"] is None or row["former_ends_at"] <= row["now"]:
        return [current]
    former = current._replace(
        key_hash=row["former_hash"],
        created_at_us=row["former_created_at"],
        expires_at_us=row["former_ends_at"],
        left_us=row["former_ends_at"] - row["now"],
        former=True,
    )
    return [current, former]


def _record(
    conn: Connection, where: dict[str, str], message: str, keyed: Keyed | None, by: Actor, **more: int
) -> KeyView:
    """Write the event and the idempotent answer for a key that was just stored."""
    (key,) = _key_views(conn, where["namespace"], GET.run(conn, where).all())
    seconds = None if key.expires_at_us is None else (key.expires_at_us - key.created_at_us) // 1_000_000
    payload = {"key": key.name, "role": key.role, "lifetime_seconds": seconds, **more}
    if key.tag is not None:
        payload["tag"] = key.tag
    if key.read_only:
        payload["read_only"] = True
    events.record(conn, "namespace", key.namespace, message, payload, by=by)
    idempotency.keep(conn, keyed, asdict(key))
    return key


def _read_key_back(db: Database, where: dict[str, str], key_hash: str) -> KeyView | None:
    def work(conn: Connection) -> list[KeyView]:
        return _key_views(conn, where["namespace"], [row for row in LOCK.run(conn, where) if row.key_hash == key_hash])

    return next(iter(db.unit(work)), None)


def _key_views(conn: Connection, namespace: str, rows: Sequence[Any]) -> list[KeyView]:
    lineages_of_rows = [Lineage.parse(row.lineage) for row in rows]
    deleted = lineages.deleted_among(conn, [lineage.ancestors[0] for lineage in lineages_of_rows if lineage.ancestors])
    return [
        KeyView(
            namespace=namespace,
            name=row.name,
            created_at_us=row.created_at,
            expires_at_us=row.expires_at,
            expired=bool(row.expired),
            former_ends_at_us=row.former_ends_at,
            role=row.role,
            tag=row.tag,
            suspended=bool(row.suspended),
            made_by=lineage.made_by,
            maker_deleted=bool(lineage.ancestors) and lineage.ancestors[0] in deleted,
        )
        for row, lineage in zip(rows, lineages_of_rows, strict=True)
    ]
