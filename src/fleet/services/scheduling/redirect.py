"""Redirecting a create: its node is unfit or failed, and nothing was made there, so it is placed again elsewhere.

One plan moves the charge, the instance and the operation to the new node; namespace and cluster are not charged
again. The worker's lease number guards it: a worker that lost its lease redirects nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from fleet.ledger.capacity import charges
from fleet.ledger.plan import Outdated, Plan, RedirectCharge
from fleet.ledger.records import decisions, instances
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import LeasedOperation, OperationChange
from fleet.model.errors import StrategyUnavailable
from fleet.model.lifecycle import InstanceState, OperationState
from fleet.model.request import PlacementRequest
from fleet.model.resources import Amounts
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context
from fleet.services.explaining import placed_event
from fleet.services.scheduling.place import Candidate, Placing, Refusal, place
from fleet.services.scheduling.reschedule import made_with

PLACEMENT_ATTEMPTS_MAX = 3


def redirect(
    ctx: Context, leased: LeasedOperation, reason: str, figures: Mapping[str, Any] | None = None
) -> str | None:
    """Place the instance of a create on a node that it was never on. Return its name; None when it stays where it is.

    Raises:
        DatabaseUnavailable: nothing was changed.
    """
    instance = instances.get(ctx.database, leased.instance_uuid)
    if instance is None or instance.placement_attempts >= PLACEMENT_ATTEMPTS_MAX:
        return None
    held = [charge.amounts for charge in charges.of_instance(ctx.database, instance.uuid) if charge.role == "primary"]
    if not held:
        return None
    # The nodes that it was on are never tried again (`tried`), so to the pipeline it is a create like any other, with
    # the rules and labels that it was made with. Its own draft is no neighbour of itself.
    body = {**made_with(ctx.database, instance), "namespace": instance.namespace, "instance": instance.uuid}
    why: dict[str, Any] = {"reason": reason, **({"preflight": figures} if figures else {})}
    placing = Placing(
        request=PlacementRequest.model_validate(body),
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        plan=lambda to: _plan(leased, instance, held[0], why, to),
        tried=decisions.placed_on(ctx.database, instance.uuid) | {leased.node_id},
        charged=held[0],
    )
    try:
        placed = place(ctx, placing)
    except StrategyUnavailable as missing:
        # A package that this machine lacks must not end the create: it goes on where it is.
        placed = Refusal(missing.code, missing.detail)
    if isinstance(placed, Refusal):
        placed_event.record_refused(ctx.database, instance.uuid, placed, previous_node=leased.node, **why)
        return None
    # Outdated: it was deleted, or another worker has its operation now.
    if isinstance(placed, Outdated) or placed.node_id == leased.node_id:
        return None
    ctx.fault("worker_after_redirect")
    ctx.wake(WakeUp(leased.uuid, placed.node_id, leased.number))
    return placed.node


def _plan(
    leased: LeasedOperation, instance: InstanceView, size: Amounts, why: Mapping[str, Any], to: Candidate
) -> Plan:
    elsewhere = InstanceChange(
        uuid=instance.uuid, states={InstanceState.CREATING}, node_id=to.node_id, decision_id=to.decision.id
    )
    # The last attempt is given back, so that the new node has one.
    there = OperationChange(
        leased=leased,
        state=OperationState.PENDING,
        node_id=to.node_id,
        step="",
        counted=leased.attempts < leased.attempts_max,
    )
    return Plan(
        charge=RedirectCharge.of(to.charge, from_node_id=leased.node_id, held=size),
        guards=to.guards,
        changes=(elsewhere, there),
        decision=to.decision,
        events=placed_event.of(
            instance.uuid,
            to,
            size,
            previous_node=leased.node,
            placement_attempts=instance.placement_attempts + 1,
            **why,
            operation=leased.uuid,
        ),
    )
