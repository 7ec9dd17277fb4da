"""The snapshots that an operator chooses for the instances of an evacuation."""

from collections.abc import Mapping, Sequence
from typing import Final

from fleet.ledger.records import instances
from fleet.model.errors import Conflict, NotFound
from fleet.model.input_errors import invalid
from fleet.model.operation import EvacuationMethod
from fleet.model.task import Move, Task
from fleet.services.access.names import matches
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import catalogue
from fleet.services.operations.restore import require_fit

CHOICES_MAX: Final = 1000


def resolve(ctx: Context, task: Task, wanted: Mapping[str, str]) -> dict[str, str]:
    """Turn names into uuids, and check that each instance can boot from its snapshot."""
    db = ctx.database
    chosen: dict[str, str] = {}
    for instance_reference, snapshot_reference in wanted.items():
        uuids = _instances_meant(ctx, task, instance_reference)
        if len(uuids) > 1:
            problem = f"several instances of node {task.node} have the name {instance_reference}"
            raise Conflict(f"{problem}; give a uuid: {', '.join(uuids)}", state="ambiguous")
        instance = instances.get(db, uuids[0]) if uuids else None
        if instance is None:
            raise NotFound(f"node {task.node} has no instance {instance_reference}", missing="instance")
        try:
            snapshot = catalogue.source_for(db, snapshot_reference, instance.namespace)
            require_fit(db, snapshot, instance)
        except (Conflict, NotFound) as error:
            raise type(error)(f"instance {instance_reference}: {error.detail}", **error.extra) from None
        if chosen.setdefault(instance.uuid, snapshot.uuid) != snapshot.uuid:
            raise invalid("snapshots", f"gives instance {instance.name} two snapshots")
    return chosen


def _instances_meant(ctx: Context, task: Task, reference: str) -> list[str]:
    if any(move.instance_uuid == reference for move in task.moves):
        return [reference]
    named = [move for move in task.moves if move.name == reference]
    meant = matches(ctx, "instance", None, lambda owner: [move for move in named if owner in {None, move.namespace}])
    return [move.instance_uuid for move in meant]


def require_used(task: Task, foreseen: Sequence[Move]) -> None:
    """Refuse a choice that the evacuation would ignore, such as one for a disk that is intact."""
    for move in foreseen:
        action = move.details.get("action")
        if move.instance_uuid in task.details.get("snapshots", {}) and action != EvacuationMethod.RESTORE:
            why = move.why if move.destination is None and move.why else f"its action is {action}"
            raise Conflict(f"instance {move.name} would not get the chosen snapshot: {why}")
