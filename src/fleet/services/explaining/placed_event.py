"""The event of a placement: the one row that every placement leaves in its instance's timeline; and of a refused one.

An instance that is placed again leaves one of its own kind: a move that begins, or another size where it is.

It names the decision, and a reader of the timeline is shown that decision's schedule events before it
(`services/explaining/timeline.py`): they are never rows. A waived demand clause is an exception,
so it leaves a row of its own.
"""

from __future__ import annotations

from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import events
from fleet.ledger.records.events import Event
from fleet.model.request import InstanceRequest
from fleet.model.resources import Amounts
from fleet.services.explaining import waiver
from fleet.services.explaining.walk_events import ending_message
from fleet.services.scheduling.place import Candidate, Refusal

MESSAGE: Final = "instance placed"
MOVE_BEGUN: Final = "instance move begun"
RESIZED: Final = "instance resized where it is"
MESSAGES: Final = frozenset({MESSAGE, MOVE_BEGUN, RESIZED})


def of(
    instance_uuid: str,
    on: Candidate,
    size: Amounts | InstanceRequest,
    *,
    previous_node: str | None = None,
    message: str = MESSAGE,
    **further: Any,
) -> tuple[Event, ...]:
    """Return the event of a placement on a candidate, and before it that of its waiver, if any.

    `previous_node` is one that the placement may not choose.
    """
    row = on.decision
    waived = waiver.is_waived(row.walk)
    payload = {
        "node": on.node,
        "previous_node": previous_node,
        "decision": row.id,
        "enforce": True,
        "enforce_demand": not waived,
        "cpus": size.cpus,
        "memory_mb": size.memory_mb,
        "disk_gb": size.disk_gb,
        **further,
    }
    placed = Event("instance", instance_uuid, message, payload)
    if not waived:
        return (placed,)
    told = {"node": on.node, "previous_node": previous_node, "decision": row.id, **waiver.payload(row.walk[:-1])}
    return Event("instance", instance_uuid, waiver.MESSAGE, told, "warning"), placed


def record_refused(db: Database, instance_uuid: str, refusal: Refusal, **further: Any) -> None:
    """Write the event of a placement of an instance that there is already, which was refused."""
    payload = {"message": refusal.detail, "code": refusal.code, "decision": refusal.decision_id, **further}
    message = ending_message(refusal.code, refusal.stage)
    apply(db, [Plan(events=(Event("instance", instance_uuid, message, payload, "warning"),))])


def tell_refused(instance_uuid: str, namespace: str, refusal: Refusal) -> None:
    """Write to the log what a refused create ends with: it leaves no instance whose timeline could have the event."""
    payload = {
        "message": refusal.detail,
        "code": refusal.code,
        "stage": refusal.stage or None,
        "transient": refusal.transient,
        "namespace": namespace,
        "decision": refusal.decision_id,
    }
    events.tell("instance", instance_uuid, ending_message(refusal.code, refusal.stage), payload, "warning")
