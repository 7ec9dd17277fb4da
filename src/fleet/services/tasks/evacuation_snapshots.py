"""The snapshots that an operator chooses for the instances of an evacuation."""

from collections.abc import Mapping, Sequence
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.reach import Reach
from fleet.model.errors import Conflict, NotFound
from fleet.model.input_errors import invalid
from fleet.model.operations.operation import EvacuationMethod
from fleet.model.tasks.task import Move, MoveState, Task
from fleet.model.tasks.task_params import EvacuationDetails, VerdictDetails
from fleet.services.access.names import matches
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import catalogue, history
from fleet.services.operations.snapshots.restore import require_fit
from fleet.services.tasks.evacuation_verdicts import CHOOSE

CHOICES_MAX: Final = 1000
ADVISED_MAX: Final = 5  # the reason of a task is short; the next evacuation names further snapshots


def resolve(ctx: Context, task: Task, wanted: Mapping[str, str]) -> dict[str, str]:
    """Turn names into uuids, and check that each instance can boot from its snapshot."""
    db = ctx.database
    chosen: dict[str, str] = {}
    for instance_reference, snapshot_reference in wanted.items():
        uuids = _instances_meant(task, instance_reference)
        if len(uuids) > 1:
            problem = f"several instances of node {task.node} have the name {instance_reference}"
            raise Conflict(f"{problem}; give a uuid: {', '.join(uuids)}", state="ambiguous")
        instance = instances.get(db, uuids[0]) if uuids else None
        if instance is None:
            raise NotFound(f"node {task.node} has no instance {instance_reference}", missing="instance")
        try:
            snapshot = catalogue.source_for(db, snapshot_reference, instance.namespace)
            catalogue.require_good(snapshot)
            require_fit(ctx, snapshot, instance, with_any_firmware=snapshot.instance_uuid == instance.uuid)
        except (Conflict, NotFound) as error:
            raise type(error)(f"instance {instance_reference}: {error.detail}", **error.extra) from None
        if chosen.setdefault(instance.uuid, snapshot.uuid) != snapshot.uuid:
            raise invalid("snapshots", f"gives instance {instance.name} two snapshots")
    return chosen


def _instances_meant(task: Task, reference: str) -> list[str]:
    if any(move.instance_uuid == reference for move in task.moves):
        return [reference]
    named = [move for move in task.moves if move.name == reference]
    meant = matches("instance", None, lambda reach: [move for move in named if reach in {None, Reach(move.namespace)}])
    return [move.instance_uuid for move in meant]


def way_out(db: Database, task: Task) -> str:
    """Name the older snapshots for the failed moves. They lose more than was announced, so the operator decides."""
    options = []
    for move in task.having(MoveState.FAILED):
        tried = disk_snapshots.get(db, VerdictDetails.of(move.details).snapshot or "")
        older = history.predecessor(db, tried) if tried else None
        if older is not None:
            options.append(f"--snapshot {move.instance_uuid}={older.name}")
        if len(options) == ADVISED_MAX:
            break
    if not options:
        return f"evacuate again: {CHOOSE}, although the disk's history has no older snapshot"
    if EvacuationDetails.of(task.details).roll_back:
        options.append("--roll-back")
    return f"take the next older one: `fleet node evacuate {task.node} {' '.join(options)} --fenced --wait`"


def require_used(task: Task, foreseen: Sequence[Move]) -> None:
    """Refuse a choice that the evacuation would ignore, such as one for a disk that is intact."""
    for move in foreseen:
        action = VerdictDetails.of(move.details).action
        if EvacuationDetails.of(task.details).snapshot_for(move.instance_uuid) and action != EvacuationMethod.RESTORE:
            why = move.why if move.destination is None and move.why else f"its action is {action}"
            raise Conflict(f"instance {move.name} would not get the chosen snapshot: {why}")
