"""Namespaces. A deleted namespace keeps its row, so its name never gets a new owner.

If the reply to a COMMIT is lost, a locking read waits for that transaction and shows its result.
"""

from dataclasses import asdict, dataclass
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import events
from fleet.ledger.records.access import revocations
from fleet.ledger.records.access.revocations import Kind, Revocation
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict

_NAMESPACE = "SELECT name, created_at, deleted_at FROM namespaces"
GET = Sql(f"{_NAMESPACE} WHERE name = :name")
LOCK = Sql(f"{_NAMESPACE} WHERE name = :name {{for_update}}")
LIST = Sql(f"{_NAMESPACE} WHERE deleted_at IS NULL AND name > :after ORDER BY name LIMIT :limit")
COUNT = Sql("SELECT COUNT(*) FROM namespaces WHERE deleted_at IS NULL")
INSERT = Sql("INSERT INTO namespaces (name, created_at) VALUES (:name, {now})")
INSERT_MISSING = Sql("INSERT {ignore} INTO namespaces (name, created_at) VALUES (:name, {now})")
DELETE = Sql("""
    UPDATE namespaces SET deleted_at = {now} WHERE name = :name AND deleted_at IS NULL
    AND NOT EXISTS (SELECT 1 FROM instances WHERE instances.namespace = :name AND instances.state <> 'deleted')
    AND NOT EXISTS (SELECT 1 FROM disk_snapshots s WHERE s.namespace = :name AND s.state = 'ready')
""")
LOCK_KEYS = Sql("SELECT * FROM namespace_keys WHERE namespace = :name {for_update}")
DELETE_KEYS = Sql("DELETE FROM namespace_keys WHERE namespace = :name")
LOCK_GRANTS = Sql("SELECT id FROM grants WHERE namespace = :name {for_update}")
DELETE_GRANTS = Sql("DELETE FROM grants WHERE namespace = :name")
DELETE_QUOTA = Sql("DELETE FROM namespace_quotas WHERE namespace = :name")
DELETE_SNAPSHOT_POLICY = Sql("DELETE FROM snapshot_policies WHERE scope = :name")
LIVE_INSTANCES = Sql("SELECT COUNT(*) FROM instances WHERE namespace = :name AND state <> 'deleted'")
SNAPSHOTS = Sql("SELECT COUNT(*) FROM disk_snapshots WHERE namespace = :name AND state = 'ready'")
# Locks the namespace. This serializes changes to its keys with each other and with its deletion.
TOUCH = Sql("UPDATE namespaces SET created_at = created_at WHERE name = :name AND deleted_at IS NULL")
# The shared lock lasts until the commit, so nothing is added to a namespace that is being deleted.
HOLD = Sql("SELECT 1 FROM namespaces WHERE name = :name AND deleted_at IS NULL {share}")
# Locks several like `TOUCH`. It skips all rows but the last, so it returns a row only if none is missing.
_ALL = """
    FROM namespaces {by_primary_key} WHERE name IN :names AND deleted_at IS NULL LIMIT 1 OFFSET :skipped {for_update}
"""
LOCK_ALL = Sql(f"SELECT 1 {_ALL}")
# It also says whether one of these node networks has a record, which saves each create a statement.
LOCK_JOINERS = Sql(f"SELECT EXISTS (SELECT 1 FROM networks WHERE node_network IN :unrecorded) {_ALL}")


@dataclass(frozen=True, slots=True)
class NamespaceView:
    name: str
    created_at_us: int
    deleted_at_us: int | None = None


def get(db: Database, name: str, *, deleted: bool = False) -> NamespaceView | None:
    with db.read() as conn:
        row = GET.run(conn, name=name).first()
    return _view(row) if row and (deleted or row.deleted_at is None) else None


def listing(db: Database, limit: int, after: str = "") -> list[NamespaceView]:
    with db.read() as conn:
        return [_view(row) for row in LIST.run(conn, limit=limit, after=after)]


def create(db: Database, name: str, keyed: Keyed | None = None, *, by: Actor) -> NamespaceView:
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


def count(db: Database) -> int:
    return int(COUNT.scalar(db))


def ensure(db: Database, name: str) -> None:
    db.unit(lambda conn: INSERT_MISSING.run(conn, name=name).rowcount)


def delete(db: Database, name: str, *, by: Actor) -> bool:
    """Delete a namespace with its keys and grants. Return False if it is missing; raise Conflict if it is in use."""
    attempted = False

    def work(conn: Connection) -> bool:
        nonlocal attempted
        if DELETE.run(conn, name=name).rowcount:
            for key in LOCK_KEYS.run(conn, name=name).all():
                revocations.add_key(conn, key)
            DELETE_KEYS.run(conn, name=name)
            revocations.add(conn, [Revocation(Kind.GRANT, grant) for grant in LOCK_GRANTS.scalars(conn, name=name)])
            DELETE_GRANTS.run(conn, name=name)
            DELETE_QUOTA.run(conn, name=name)
            DELETE_SNAPSHOT_POLICY.run(conn, name=name)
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


def _read_back(db: Database, name: str) -> NamespaceView | None:
    row = db.unit(lambda conn: LOCK.run(conn, name=name).first())
    return _view(row) if row else None


def _view(row: Any) -> NamespaceView:
    return NamespaceView(row.name, row.created_at, row.deleted_at)
