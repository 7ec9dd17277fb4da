"""Batched admission: decide several creates on one snapshot and write them in one transaction (docs/adr/0019).

The batch makes each create's first try. A create that it does not admit continues alone, on the ordinary path, which
decides again and walks the nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import NamedTuple

from fleet.ledger.apply import apply
from fleet.ledger.plan import AddCharge, Plan
from fleet.ledger.records import idempotency
from fleet.model.admission import Admitted
from fleet.model.errors import DatabaseUnavailable, FleetError
from fleet.model.request import InstanceRequest
from fleet.placement.rules.enforced import Constraints
from fleet.services.context import Context
from fleet.services.scheduling.create import Created, Creation, create_instance, finish, image_of
from fleet.services.scheduling.idempotency import RetryKey
from fleet.services.scheduling.place import Placed, Placing, Refusal, first_plan

Result = Created | Refusal | Callable[[], Created | Refusal]
"""The answer to a create, or the call that continues it alone."""


class WaitingCreate(NamedTuple):
    """The arguments of `create_instance`."""

    namespace: str
    request: InstanceRequest
    retry_key: RetryKey | None = None


def can_batch(request: InstanceRequest) -> bool:
    """Whether the node's guard alone admits a request. GPUs and rules need reads under the node's lock."""
    return not request.gpus and request.affinity_spec is None and Constraints.of(request, ()) is None


def create_batch(ctx: Context, creates: Sequence[WaitingCreate]) -> list[Result]:
    """Return a result for each create, in order. Each is decided with the capacity that those before it take.

    Raises:
        DatabaseUnavailable: it applies to all of them.
    """
    if len(creates) == 1:
        return [create_instance(ctx, *creates[0])]
    results: list[Result] = [partial(create_instance, ctx, *create) for create in creates]
    ctx.fault("api_before_decide")
    used_keys = idempotency.taken(ctx.database, [(key.namespace, key.key) for _, _, key in creates if key])
    image_named = cache(partial(image_of, ctx))
    view = seen = ctx.snapshots.view()
    planned: list[tuple[int, Creation, Plan, Placed]] = []
    for at, (namespace, request, key) in enumerate(creates):
        if key is not None:
            if (key.namespace, key.key) in used_keys:
                continue
            used_keys.add((key.namespace, key.key))
        new = Creation.of(ctx, namespace, request, image_named(request.image), key.keyed() if key else None)
        placing = Placing(request=new.asked, instance_uuid=new.instance.uuid, namespace=namespace, plan=new.plan)
        try:
            plan = first_plan(ctx, placing, view)
        except DatabaseUnavailable:
            raise
        except FleetError:
            continue  # The ordinary path raises it again, for this caller only.
        if plan is None:
            continue
        assert isinstance(plan.charge, AddCharge)
        assert plan.decision is not None
        node = view.snapshot.name(view.snapshot.index_of_id(plan.charge.node_id))
        planned.append((at, new, plan, Placed(plan.charge.node_id, node, plan.decision.id, is_new=True)))
        view = view.after(plan.charge)
    ctx.fault("place_after_decide")
    if len(planned) > 1:
        outcomes = apply(ctx.database, [plan for _, _, plan, _ in planned])
        if all(isinstance(outcome, Admitted) for outcome in outcomes):
            ctx.snapshots.admitted(seen, view)
        for (at, new, _, placed), outcome in zip(planned, outcomes, strict=True):
            if isinstance(outcome, Admitted):
                results[at] = finish(ctx, new, placed)
    return results
