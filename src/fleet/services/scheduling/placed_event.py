"""The events that a placement or a refusal stores. Each names its decision, from which `timeline` renders the rest."""

from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import events
from fleet.ledger.records.events import Event
from fleet.model.access.actor import Actor
from fleet.model.capacity.resources import Amounts
from fleet.model.request import InstanceRequest
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.walk_events import WAIVED, ending_message, is_waived, waiver_payload

MESSAGE: Final = "instance placed"
MOVE_BEGUN: Final = "instance move begun"
RESIZED: Final = "instance resized where it is"
MESSAGES: Final = frozenset({MESSAGE, MOVE_BEGUN, RESIZED})


def of(
    instance_uuid: str,
    on: Candidate,
    size: Amounts | InstanceRequest,
    *,
    by: Actor,
    previous_node: str | None = None,
    message: str = MESSAGE,
    **further: Any,
) -> tuple[Event, ...]:
    """Return the event of a placement, after that of its waiver if there was one."""
    walk = on.decision.walk
    waived = is_waived(walk)
    common = {"node": on.node, "previous_node": previous_node, "decision": on.decision.id}
    amounts = {"cpus": size.cpus, "memory_mb": size.memory_mb, "disk_gb": size.disk_gb}
    payload = {**common, "enforce": True, "enforce_demand": not waived, **amounts, **further}
    placed = Event("instance", instance_uuid, message, payload, by=by)
    if not waived:
        return (placed,)
    return Event("instance", instance_uuid, WAIVED, common | waiver_payload(walk), "warning", by=by), placed


def _refused(instance_uuid: str, refusal: Refusal, *, by: Actor, **further: Any) -> Event:
    payload = {"message": refusal.detail, "code": refusal.code, "decision": refusal.decision_id, **further}
    return Event("instance", instance_uuid, ending_message(refusal.code, refusal.stage), payload, "warning", by=by)


def record_refused(db: Database, instance_uuid: str, refusal: Refusal, *, by: Actor, **further: Any) -> None:
    """Store the refusal of a move, resize or redirect."""
    apply(db, [Plan(events=(_refused(instance_uuid, refusal, by=by, **further),))])


def log_refused(instance_uuid: str, namespace: str, refusal: Refusal, *, by: Actor) -> None:
    """Log a refused create. Only its decision is stored."""
    event = _refused(instance_uuid, refusal, stage=refusal.stage or None, transient=refusal.transient, by=by)
    events.log_only("instance", instance_uuid, event.message, {**event.payload, "namespace": namespace}, event.level)
