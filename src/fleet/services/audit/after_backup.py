"""Makes a restored backup safe to use, before any daemon starts.

Work that was open in the backup has usually ended since. Repeating it could stop a guest, create it a second time, or
clean the node that it now runs on. Only deletes continue, because a delete cannot be withdrawn. A maintenance is
undone: the nodes of its wave open once they answer, and the guests that it has stopped start.
"""

from contextlib import suppress
from dataclasses import asdict, replace
from typing import Any, Final

from sqlalchemy.exc import DBAPIError

from fleet.ledger.apply import apply
from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.networks import unknown_guests
from fleet.ledger.nodes import blocks, drains, kept_devices, maintenance_nodes
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Ending
from fleet.ledger.records.queue import migration
from fleet.ledger.records.requests import waiting
from fleet.ledger.records.snapshots import descents, disk_snapshots
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict, DatabaseUnavailable
from fleet.model.lifecycle import InstanceState, OperationKind, Origin
from fleet.model.storage.disk_move import MovePhase
from fleet.model.tasks.task import Task, TaskKind, TaskState
from fleet.services.audit import survey
from fleet.services.audit.upgrade import require_stopped
from fleet.services.operations.engine.undo import Leftovers, abort_move

FROM_BACKUP: Final = "the database was restored from a backup"
LISTED_MAX: Final = 10_000


def require_no_reconciler(db: Database) -> None:
    """Check the operator's word that the daemons are stopped. A damaged database must still be replaceable."""
    with suppress(DBAPIError, DatabaseUnavailable):
        require_stopped(db)


def discard_open_work(db: Database, by: Actor) -> list[dict[str, Any]]:
    """Return a row for each task, operation and state that was ended. This is safe to repeat."""
    survey.begin(db)  # first, so that no change below overtakes a domain's record
    rows = [_end_task(db, task, by) for task in tasks.listing(db, LISTED_MAX, state=TaskState.RUNNING)]
    db.unit(lambda conn: maintenance_nodes.call_back(conn, FROM_BACKUP))
    uuids = {uuid for node in observed_domains.nodes(db) for uuid in observed_domains.involved(db, node.node_id)}
    uuids |= {stranded.uuid for stranded in observed_domains.stranded(db, LISTED_MAX)}
    for uuid in sorted(uuids | {entry.uuid for entry in waiting.queue(db)}):
        rows += _reset_instance(db, uuid)
    # An instance may have been restored or rebuilt since the backup.
    disk_snapshots.end_rotations(db)
    descents.forget_all(db)
    blocks.forget(db)
    kept_devices.forget_namespaces(db)
    unknown_guests.after_backup(db)
    apply(
        db,
        [Plan(events=(Event("cluster", "cluster", "database restored", {"ended": len(rows)}, "warning", by=by),))],
    )
    return rows


def _end_task(db: Database, task: Task, by: Actor) -> dict[str, Any]:
    finish = drains.finish if task.kind is TaskKind.DRAIN else tasks.finish
    db.unit(
        lambda conn: finish(conn, task, TaskState.FAILED, FROM_BACKUP, by)
    )  # a failed drain leaves its node cordoned
    return {"ended": f"{task.kind} task", "node": task.node, "uuid": task.id, "name": None}


def _reset_instance(db: Database, uuid: str) -> list[dict[str, Any]]:
    instance = instances.get(db, uuid)
    stale = [operation for operation in operations.all_open(db, uuid) if operation.kind is not OperationKind.DELETE]
    ended = [(f"{operation.kind} operation", operation.node) for operation in stale]
    changes: list[InstanceChange | Ending] = [
        Ending(operation.uuid, FROM_BACKUP, overtakes=True) for operation in stale
    ]
    change = _change(db, instance) if instance else None
    if instance and change:
        changes.insert(0, change)
        if change.to_state and not stale:
            ended.append((f"state {instance.state}", instance.node))
    plan = Plan(changes=tuple(changes))
    reservation = migration.reservation(db, uuid)
    if reservation is not None:  # the guest may run on the destination by now
        plan = abort_move(reservation, FROM_BACKUP, Leftovers.UNTOUCHED, *changes)
    if (changes or plan.charge) and isinstance(apply(db, [plan])[0], Outdated):
        raise Conflict(f"instance {uuid} changed in the meantime; stop all daemons and load the backup again")
    return [{"ended": what, "node": node, "uuid": uuid, "name": instance and instance.name} for what, node in ended]


def _change(db: Database, instance: InstanceView) -> InstanceChange | None:
    """Choose a state in which fleet starts nothing by itself. The domains then correct it."""
    state = instance.state
    change = InstanceChange(uuid=instance.uuid, states={state})
    if not instance.external and instance.origin is not Origin.ADOPTED:
        # The guest may have been resized since. Its worker reads the sizes of each instance that has this field.
        change = replace(change, next_size=instance.sizes.as_json())
    if instance.unconfirmed_disks:  # its worker would repeat the change, or make a removed disk anew
        change = replace(change, unconfirmed_disks=())
    if instance.disk_move and instance.disk_move.phase is not MovePhase.SWITCHED:  # the move may have gone on
        change = replace(change, disk_move=asdict(replace(instance.disk_move, phase=MovePhase.SWITCHING)))
    if state in {InstanceState.PENDING, InstanceState.CREATING}:
        return replace(change, to_state=InstanceState.ERROR, error=FROM_BACKUP)
    if state is InstanceState.LOST and operations.charged_node(db, instance.uuid) is not None:
        had_guest = instance.lost_from not in {InstanceState.CREATING, InstanceState.ERROR}
        return replace(change, to_state=InstanceState.STOPPED if had_guest else InstanceState.ERROR, error=FROM_BACKUP)
    return change if change.next_size and state in {InstanceState.RUNNING, InstanceState.STOPPED} else None
