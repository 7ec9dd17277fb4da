"""Forking: a new instance beside the one it is made from, on the same node, for what it starts from is only there.

No stage chooses and none is asked; the guard has its word, as for anything else that is charged. An operator may force
a fork past the guard, which is recorded: the node is then over its limit until something leaves it.
"""

from __future__ import annotations

from dataclasses import replace

from fleet.ledger.plan import Plan
from fleet.ledger.records.events import Event
from fleet.ledger.records.idempotency import Keyed
from fleet.model.errors import InvalidRequest
from fleet.model.request import InstanceRequest, Reason
from fleet.services.context import Context
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.create import Created, Creation, image_of, place_new, replayed
from fleet.services.scheduling.idempotency import RetryKey, once
from fleet.services.scheduling.place import Candidate, Refusal
from fleet.services.scheduling.reschedule import Subject

FORCED = "fork forced past the capacity guard"


def fork(
    ctx: Context, source_uuid: str, request: InstanceRequest, *, force: bool = False, retry_key: RetryKey | None = None
) -> Created | Refusal:
    """Make a new instance from `request` on the node of `source_uuid`, in the source's namespace.

    Where the source was allowed to be is not inherited: what `request` says of labels and rules holds in later moves.

    Raises:
        NotFound: no such source; Conflict: it is being made, moved or deleted, or it failed.
        InvalidRequest: a fork with GPUs is forced: what somebody holds cannot be given twice.
    """
    if force and request.gpus:
        problem = "a fork with GPUs cannot be forced: a GPU that is held cannot be given to another"
        raise InvalidRequest(problem, errors=[{"field": "gpus", "message": problem}])
    return once(
        ctx.database,
        retry_key,
        make=lambda keyed: _fork(ctx, reschedule.subject(ctx, source_uuid), request, keyed, force=force),
        replay=replayed,
    )


def _fork(
    ctx: Context, source: Subject, request: InstanceRequest, keyed: Keyed | None, *, force: bool
) -> Created | Refusal:
    forked_from = source.instance.uuid
    image = image_of(ctx, request.image)
    new = Creation.of(ctx, source.instance.namespace, request, image, keyed, reason=Reason.FORK, instance=forked_from)

    def plan(on: Candidate) -> Plan:
        beside = new.plan(on, reason=str(Reason.FORK), forked_from=forked_from, enforce=not force)
        if not force:
            # What the fork asks of other nodes and neighbours is for later moves.
            return replace(beside, guards=replace(on.guards, rules=None))
        payload = {"node_id": on.node_id, "forked_from": forked_from, **on.charge.amounts.as_dict()}
        forced = Event("instance", new.instance.uuid, FORCED, payload, "warning")
        return replace(beside, guards=None, events=(*beside.events, forced))

    return place_new(ctx, new, plan, only_here=True)
