"""Batched admission: decide several creates on one snapshot and write them in one transaction (docs/adr/0019).

The batch makes each create's first try. A create that it does not admit continues alone, on the ordinary path, which
decides again and walks the nodes.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import cache, partial
from typing import NamedTuple

from fleet.ledger.apply import Outcome, apply
from fleet.ledger.plan import AddCharge, Postponed
from fleet.ledger.records import idempotency
from fleet.model.admission import Admitted
from fleet.model.errors import DatabaseUnavailable, FleetError
from fleet.model.neighbour_rules import warnings_of
from fleet.model.request import InstanceRequest, with_default_disk
from fleet.services.base.batch_neighbours import BatchNeighbours
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.base.snapshots import View
from fleet.services.operations.create import Created, Creation, create_instance, image_of, placement_request
from fleet.services.scheduling import survival_proof
from fleet.services.scheduling.place import Candidate, Placed, Refusal, log_read_failure, log_write_failure
from fleet.services.scheduling.survival_proof import Unproven

PROOFS_MAX = 3  # under SURVIVE=node, another process's growth can outdate the proof of a batch

Result = Created | Refusal | Callable[[], Created | Refusal]  # the response, or a call that continues alone


class WaitingCreate(NamedTuple):
    namespace: str
    request: InstanceRequest
    retry_key: RetryKey | None = None


def create_batch(ctx: Context, creates: Sequence[WaitingCreate]) -> list[Result]:
    """Return a result for each create, in order. Each decision sees the charges, tags and rules of the earlier ones."""
    if len(creates) == 1:
        return [_only_create(ctx, creates[0])]
    results: list[Result] = [partial(create_instance, ctx, *create) for create in creates]
    began = ctx.elapsed()
    ctx.fault("api_before_decide")
    # Each step has a pass of its own. Its code then stays in the processor's caches, which saves a fifth of the time.
    charged: list[tuple[int, Creation, AddCharge]] = []
    planned: list[tuple[int, Creation, Candidate]] = []
    try:
        creations = _creations(ctx, creates)
        neighbours = BatchNeighbours(ctx, [(namespace, request.tags) for namespace, request, _ in creates])
        original = ctx.snapshots.view(gpus=any(create.request.gpus for create in creates))
        view = original
        for at, new in creations.items():
            with _LeftAlone():
                own_view = neighbours.around(view, new.placer.request)
                charge = None if own_view is None else new.placer.first_charge(own_view)
                if charge is not None:
                    charged.append((at, new, charge))
                    neighbours.add(new.uuid, new.placer.request, charge.node_id)
                    view = view.after(charge)
                    if charge.gpus.count:
                        view = view.after_gpus(charge)
        for at, new, charge in charged:
            with _LeftAlone():
                planned.append((at, new, new.placer.candidate_with(charge)))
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
    if len(planned) == len(charged) and all(isinstance(outcome, Admitted) for outcome in outcomes):
        ctx.snapshots.admitted(original, view)
    for (at, new, on), outcome in zip(planned, outcomes, strict=True):
        if isinstance(outcome, Admitted):
            warnings = warnings_of(outcome.breaks)
            results[at] = new.finish(Placed(on.node_id, on.node, on.decision.id, warnings=warnings))
    return results


class _LeftAlone(AbstractContextManager[None]):
    """Suppresses the error of one create. The ordinary path raises it again, for that caller only."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, FleetError) and not isinstance(error, DatabaseUnavailable)


def _creations(ctx: Context, creates: Sequence[WaitingCreate]) -> dict[int, Creation]:
    """Return the creates by position, except retries and those that cannot succeed."""
    creations = {}
    image_named = cache(partial(image_of, ctx))
    used_keys = idempotency.taken(ctx.database, [(key.namespace, key.key) for _, _, key in creates if key])
    for at, (namespace, request, key) in enumerate(creates):
        if key is not None:
            if (key.namespace, key.key) in used_keys:
                continue
            used_keys.add((key.namespace, key.key))
        with _LeftAlone():
            image = image_named(request.image)
            keyed = key.keyed() if key else None
            creations[at] = Creation(ctx, namespace, with_default_disk(request, image), image, keyed)
    return creations


def _only_create(ctx: Context, create: WaitingCreate) -> Result:
    """The next batch waits for this thread, so a create with costly rules gets one of its own."""
    namespace, request, _ = create
    alone = partial(create_instance, ctx, *create)
    if not request.placement_rules and request.affinity_spec is None:
        return alone()
    try:
        neighbours = BatchNeighbours(ctx, [(namespace, request.tags)])
        is_cheap = neighbours.around(ctx.snapshots.view(), placement_request(namespace, request, None)) is not None
    except DatabaseUnavailable as error:
        log_read_failure(ctx.new_uuid(), error)
        raise
    return alone() if is_cheap else alone


def _write(ctx: Context, view: View, planned: Sequence[tuple[Creation, Candidate]], began: float) -> Sequence[Outcome]:
    plans = [new.plan(on) for new, on in planned]
    if not any(on.guards.keep_reserve for _, on in planned):
        return apply(ctx.database, plans)
    growing = [new.placer.growing(on) for new, on in planned]
    postponed = [Postponed()] * len(plans)
    for _ in range(PROOFS_MAX):
        with survival_proof.proving(ctx, view.snapshot.frame, growing, began) as proven:
            if isinstance(proven, Unproven) or proven.unprotected:  # alone, each gets another node or its warning
                break
            outcomes = apply(ctx.database, [proven.added_to(plan) for plan in plans])
        if outcomes != postponed:
            return outcomes
    return postponed
