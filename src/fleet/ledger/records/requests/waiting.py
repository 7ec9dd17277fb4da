"""The queue of pending instances. They wait for capacity, and have no node, charge or operation yet."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql
from fleet.ledger.networks import addresses
from fleet.ledger.records import cdroms, events, instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instance_queries import instance_names
from fleet.ledger.records.instances import ERROR_CHARACTERS_MAX, NewInstance
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.task_state import tasks
from fleet.model.errors import NoSuch, RateLimited
from fleet.model.tasks.task import DEADLINE_SECONDS, Task

RETRY_AFTER_SECONDS = 15

# An expired instance holds no capacity either, so nothing else would limit the number of such rows.
COUNT = Sql("""
    SELECT COUNT(*) FROM instances WHERE namespace = :namespace AND state IN ('pending', 'error') AND node_id IS NULL
""")
LAST_PLACE = Sql("SELECT COALESCE(MAX(created_at), 0) FROM instances WHERE state = 'pending' AND uuid <> :uuid")
# `created_at` is the place in the queue, which must be the last even if the clock has stepped back.
BEGIN = Sql("""
    UPDATE instances SET state = 'pending', placement_attempts = 0, wait_reason = :reason,
        wait_deadline_at = created_at + :seconds * 1000000, created_at = {greatest}(created_at, :last_place_us + 1)
    WHERE uuid = :uuid
""")
LOCK = Sql("SELECT 1 FROM instances WHERE uuid = :uuid {for_update}")
_QUEUE = "SELECT uuid, wait_reason AS reason, revision FROM instances WHERE state = 'pending'"
QUEUE = Sql(f"{_QUEUE} ORDER BY created_at, uuid")
OVERDUE = Sql(f"{_QUEUE} AND wait_deadline_at <= {{now}} ORDER BY wait_deadline_at LIMIT :limit")
SET_REASON = Sql("UPDATE instances SET wait_reason = :reason WHERE uuid IN :uuids")
LAST_CHANGES = Sql("""
    SELECT MAX(created_at) AS queue, MAX(revision) AS updates,
        (SELECT MAX(updated_at) FROM scheduler_node_capacity) AS capacity, (SELECT MAX(updated_at) FROM nodes) AS nodes,
        (SELECT MAX(updated_at) FROM cluster_capacity) AS cluster
    FROM instances WHERE state = 'pending'
""")


@dataclass(frozen=True, slots=True)
class Waiting:
    uuid: str
    reason: str
    revision: int


def enqueue(
    db: Database,
    new: NewInstance,
    *,
    reason: str,
    decision_id: str | None,
    limit: int,
    key: tuple[idempotency.Keyed | None, Mapping[str, Any]],
    task: Task | None = None,
) -> None:
    """Store a pending instance. Raises RateLimited if its namespace already has `limit` of them."""
    seconds = new.request.wait_for_capacity_seconds or DEADLINE_SECONDS
    reason = reason[:ERROR_CHARACTERS_MAX]

    def work(conn: Connection) -> bool:
        idempotency.keep(conn, *key)
        # The lock makes the count exact and excludes a concurrent deletion of the namespace.
        if not namespaces.TOUCH.run(conn, name=new.namespace).rowcount:
            raise NoSuch("namespace")
        if new.needs_free_name:
            instance_names.require_free(conn, new.namespace, new.request.name)
        addresses.reserve(conn, new.uuid, addresses.named_by(new.request))
        if COUNT.scalar(conn, namespace=new.namespace) >= limit:
            problem = (
                f"no node has room, and the namespace has reached PENDING_INSTANCES_MAX ({limit}); "
                "instances whose wait has expired count until they are deleted"
            )
            raise RateLimited(problem, retry_after_seconds=RETRY_AFTER_SECONDS)
        instances.insert(conn, new, None, decision_id)
        for hold in new.cdrom_holds:
            if not cdroms.HOLD.run(conn, asdict(hold)).rowcount:
                raise NoSuch("image")
        last_place_us = LAST_PLACE.scalar(conn, uuid=new.uuid)
        BEGIN.run(conn, uuid=new.uuid, reason=reason, seconds=seconds, last_place_us=last_place_us)
        payload = {"reason": reason, "seconds": seconds, "decision": decision_id}
        events.record(conn, "instance", new.uuid, "instance waits for capacity", payload, by=new.by)
        if task is not None:  # it makes room for the instance
            tasks.insert(conn, task, seconds)
        db.fault("api_before_wait_commit")
        return True

    db.unit_once(work, lambda conn, _: LOCK.first(conn, uuid=new.uuid))


def queue(db: Database) -> list[Waiting]:
    """Return the pending instances, oldest first. The limit of each namespace bounds their number."""
    return QUEUE.load(Waiting, db)


def overdue(db: Database, limit: int) -> list[Waiting]:
    return OVERDUE.load(Waiting, db, limit=limit)


def set_reason(db: Database, uuids: Sequence[str], reason: str) -> None:
    db.unit(lambda conn: SET_REASON.run(conn, uuids=uuids, reason=reason[:ERROR_CHARACTERS_MAX]))


def last_changes(db: Database) -> Record | None:
    """Return a value that changes with the queue and with the fleet's capacity, or None if the queue is empty."""
    row = LAST_CHANGES.one(db)
    return None if row["queue"] is None else row
