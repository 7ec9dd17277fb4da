"""Batched admission: decide several creates on one snapshot and write them in one transaction (docs/adr/0019).

The batch makes each create's first try. A create that it does not admit continues alone, on the ordinary path, which
decides again and walks the nodes.
"""

from collections.abc import Callable, Sequence
from functools import cache, partial
from itertools import compress
from typing import NamedTuple

from fleet.ledger.apply import Outcome, apply
from fleet.ledger.plan import Postponed
from fleet.ledger.records import idempotency, watches
from fleet.model.admission import Admitted
from fleet.model.errors import DatabaseUnavailable, FleetError
from fleet.model.request import InstanceRequest, with_default_disk
from fleet.placement.rules import Constraints
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.base.snapshots import View
from fleet.services.operations.create import Created, Creation, create_instance, image_of
from fleet.services.scheduling import survival
from fleet.services.scheduling.place import Candidate, Placed, Refusal, log_read_failure, log_write_failure
from fleet.services.scheduling.survival import Unproven

PROOFS_MAX = 3  # under SURVIVE=node, another process's growth can outdate the proof of a batch

Result = Created | Refusal | Callable[[], Created | Refusal]  # the response, or a call that continues alone


class WaitingCreate(NamedTuple):
    namespace: str
    request: InstanceRequest
    retry_key: RetryKey | None = None


def can_batch(request: InstanceRequest) -> bool:
    """Whether the node's guard alone admits a request. The features below need more locks."""
    if request.unique_name or request.fixed_addresses or request.snapshot:
        return False
    return not request.gpus and request.affinity_spec is None and Constraints.of(request, ()) is None


def _watched(ctx: Context, creates: Sequence[WaitingCreate]) -> set[int]:
    """Return the positions of the creates whose tags the constraints of other instances may refer to."""
    found: set[int] = set()
    for namespace in {create.namespace for create in creates if create.request.tags}:
        own = {at: create.request.tags for at, create in enumerate(creates) if create.namespace == namespace}
        found.update(compress(own, watches.watched(ctx.database, namespace, own.values())))
    return found


def create_batch(ctx: Context, creates: Sequence[WaitingCreate]) -> list[Result]:
    """Return a result for each create, in order. Each decision sees the charges of the earlier ones."""
    if len(creates) == 1:
        return [create_instance(ctx, *creates[0])]
    results: list[Result] = [partial(create_instance, ctx, *create) for create in creates]
    began = ctx.elapsed()
    ctx.fault("api_before_decide")
    planned: list[tuple[int, Creation, Candidate]] = []
    image_named = cache(partial(image_of, ctx))
    try:
        used_keys = idempotency.taken(ctx.database, [(key.namespace, key.key) for _, _, key in creates if key])
        watched = _watched(ctx, creates)
        original = ctx.snapshots.view()
        view = original
        for at, (namespace, request, key) in enumerate(creates):
            if key is not None:
                if (key.namespace, key.key) in used_keys:
                    continue
                used_keys.add((key.namespace, key.key))
            if at in watched:
                continue
            try:
                image = image_named(request.image)
                new = Creation(ctx, namespace, with_default_disk(request, image), image, key.keyed() if key else None)
                candidate = new.placer.first_candidate(view)
            except DatabaseUnavailable:
                raise
            except FleetError:
                continue  # the ordinary path raises it again, for this caller only
            if candidate:
                planned.append((at, new, candidate))
                view = view.after(candidate.charge)
    except DatabaseUnavailable as error:
        for _ in creates:
            log_read_failure(ctx.new_uuid(), error)  # no caller has seen a uuid yet
        raise
    ctx.fault("place_after_decide")
    if len(planned) < 2:
        return results
    try:
        outcomes = _write(ctx, original, [(new, on) for _, new, on in planned], began)
    except DatabaseUnavailable as error:
        chosen = {at: (new.uuid, on.node) for at, new, on in planned}
        for at in range(len(creates)):
            uuid, node = chosen.get(at) or (ctx.new_uuid(), None)
            log_write_failure(uuid, node, error)
        raise
    admitted = [create for create, outcome in zip(planned, outcomes, strict=True) if isinstance(outcome, Admitted)]
    if len(admitted) == len(planned):
        ctx.snapshots.admitted(original, view)
    for at, new, on in admitted:
        results[at] = new.finish(Placed(on.node_id, on.node, on.decision.id))
    return results


def _write(ctx: Context, view: View, planned: Sequence[tuple[Creation, Candidate]], began: float) -> Sequence[Outcome]:
    plans = [new.plan(on) for new, on in planned]
    if not any(on.guards.keep_reserve for _, on in planned):
        return apply(ctx.database, plans)
    growing = [new.placer.growing(on) for new, on in planned]
    postponed = [Postponed()] * len(plans)
    for _ in range(PROOFS_MAX):
        with survival.proving(ctx, view.snapshot.frame, growing, began) as proven:
            if isinstance(proven, Unproven) or proven.unprotected:  # alone, each gets another node or its warning
                break
            outcomes = apply(ctx.database, [proven.added_to(plan) for plan in plans])
        if outcomes != postponed:
            return outcomes
    return postponed
