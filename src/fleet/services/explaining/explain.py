"""Dry runs: where a request would go, and whether its payer (a claim or the cluster) has the capacity."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from fleet.ledger.claims import claim_headroom
from fleet.model.admission import Stage
from fleet.model.decision import Decision
from fleet.model.request import InstanceRequest, PlacementRequest, Reason
from fleet.model.resources import Amounts
from fleet.placement.explain.counterfactuals import Remedy
from fleet.placement.explain.guard_remedies import of_guard
from fleet.placement.pipeline import decide
from fleet.placement.snapshot import Snapshot
from fleet.services.context import Context
from fleet.services.explaining.guard_denial import no_capacity
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.create import image_of, placement_request
from fleet.services.scheduling.reschedule import move_request, resize_request


@dataclass(frozen=True, slots=True)
class Explanation:
    decision: Decision
    charged_to: dict[str, Any]
    remedies: Sequence[Remedy] | None  # None: the request would be admitted

    def as_dict(self, limit: int | None = None) -> dict[str, Any]:
        """Return the public form, with at most `limit` nodes in each list."""
        form = {**self.decision.as_dict(limit), "charged_to": self.charged_to}
        return form if self.remedies is None else {**form, "remedies": [one.as_dict() for one in self.remedies]}


def explain(ctx: Context, namespace: str, request: InstanceRequest, *, seed: int | None = None) -> Explanation:
    """Explain a create. Every stage checks every node."""
    placement = placement_request(namespace, request, image_of(ctx, request.image))
    return _explain(ctx, placement, seed, placement.amounts(ctx.configuration().instance_overhead_mb))


def explain_again(
    ctx: Context,
    instance_uuid: str,
    reason: Reason,
    *,
    target: Mapping[str, int] | None = None,
    node: str | None = None,
    destinations: Sequence[str] | None = None,
) -> Explanation:
    """Explain a move, or a resize to the amounts in `target`. Raises NotFound or Conflict as the real one would."""
    if reason is Reason.RESIZE:
        view = reschedule.subject(ctx, instance_uuid).instance
        size = {"cpus": view.cpus, "memory_mb": view.memory_mb, "disk_gb": view.disk_gb, **(target or {})}
        subject, charge, request = resize_request(ctx, instance_uuid, Amounts(**size))
        return _explain(ctx, request, None, (charge - subject.charge.amounts).floored())
    _, request = move_request(ctx, instance_uuid, reason, node=node, destinations=destinations)
    return _explain(ctx, request, None, Amounts())


def _explain(ctx: Context, request: PlacementRequest, seed: int | None, added: Amounts) -> Explanation:
    now, snapshot = ctx.elapsed(), ctx.snapshots.peek()
    if (neighbours := ctx.neighbours.seen(snapshot.frame, request, fresh_since=now)) is not None:
        snapshot = Snapshot(snapshot.frame.with_instances(neighbours))
    decision = decide(request, snapshot, ctx.seed() if seed is None else seed, explain=True)

    hard, grows = ctx.configuration().claim_enforcement == "hard", request.reason is not Reason.CREATE
    payer = claim_headroom.room_of(ctx.database, request.namespace or "", claim_hard=hard)
    stage, figures = Stage.CLAIM if payer.claim else Stage.CLUSTER, payer.side.figures(added, grows=grows)
    denial = no_capacity(stage, figures)
    refuses = {"code": denial.code, "detail": denial.detail} if any(figure.exceeded for figure in figures) else None
    unclaimed = [figure.as_dict() for figure in payer.unclaimed.figures(added, grows=grows)]
    note = {**denial.extra, "unclaimed": unclaimed, "idle": payer.idle}
    charged_to = {"payer": str(stage), "claim": payer.claim, "dimensions": note["dimensions"], "refuses": refuses}
    remedies = of_guard(request, snapshot, decision, note) if refuses or decision.refused else None
    return Explanation(decision, charged_to, remedies)
