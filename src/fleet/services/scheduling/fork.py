"""Forking: a new instance on its source's node. Forks skip all stages; only the capacity guard applies."""

from dataclasses import replace

from fleet.ledger.plan import Plan
from fleet.ledger.records.events import Event
from fleet.ledger.records.idempotency import Keyed
from fleet.model.errors import InvalidRequest
from fleet.model.request import InstanceRequest, Reason
from fleet.services.context import Context
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.create import Created, Creation, image_of
from fleet.services.scheduling.idempotency import RetryKey, once
from fleet.services.scheduling.place import Candidate, Refusal

FORCED = "fork forced past the capacity guard"


def fork(
    ctx: Context, source_uuid: str, request: InstanceRequest, *, force: bool = False, retry_key: RetryKey | None = None
) -> Created | Refusal:
    """Create the fork in the source's namespace. `force` skips the guard, so the node may exceed its limit."""
    if force and request.gpus:
        problem = "a fork with GPUs cannot be forced, because two instances cannot share a GPU"
        raise InvalidRequest(problem, errors=[{"field": "gpus", "message": problem}])

    def make(keyed: Keyed | None) -> Created | Refusal:
        source, image = reschedule.subject(ctx, source_uuid).instance, image_of(ctx, request.image)
        new = Creation(ctx, source.namespace, request, image, keyed, reason=Reason.FORK, instance=source.uuid)

        def make_plan(on: Candidate) -> Plan:
            plan = new.plan(on, reason=str(Reason.FORK), forked_from=source.uuid, enforce=not force)
            if not force:  # the fork's own labels and rules apply only to later moves
                return replace(plan, guards=replace(on.guards, rules=None))
            payload = {"node_id": on.node_id, "forked_from": source.uuid, **on.charge.amounts.as_dict()}
            forced = Event("instance", new.uuid, FORCED, payload, "warning")
            return replace(plan, guards=None, events=(*plan.events, forced))

        return new.place(make_plan)

    return once(ctx.database, retry_key, make, lambda first: Created(**first))
