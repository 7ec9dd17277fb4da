"""Batched admission: decide several creates on one cluster view and write them in one transaction (docs/adr/0019).

The batch makes each create's first try. A create that it does not admit continues alone, on the ordinary path, which
decides again and walks the nodes.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import cache, partial

from fleet.ledger.records.instance_queries import instance_names
from fleet.ledger.records.requests import idempotency
from fleet.model.access.actor import Actor
from fleet.model.capacity.admission import Admitted
from fleet.model.errors import DatabaseUnavailable, FleetError
from fleet.model.request import InstanceRequest, with_default_disk
from fleet.services.base.batch_neighbours import BatchNeighbours
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.base.view_cache import DecisionView
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.new_instance import (
    Created,
    Creation,
    finish,
    image_of,
    placement_request,
    prepare,
    with_defaults,
)
from fleet.services.scheduling.admit import admit, log_write_failure
from fleet.services.scheduling.decided import Decided
from fleet.services.scheduling.place import Placed, Refusal, log_read_failure
from fleet.services.scheduling.shared_ranking import SharedRanking

Result = Created | Refusal | Callable[[], Created | Refusal]  # the response, or a call that continues alone


@dataclass(frozen=True, slots=True)
class WaitingCreate:
    namespace: str
    request: InstanceRequest
    retry_key: RetryKey | None = None
    by: Actor = field(kw_only=True)

    def alone(self, ctx: Context) -> Created | Refusal:
        return create_instance(ctx, self.namespace, self.request, self.retry_key, by=self.by)


def create_batch(ctx: Context, creates: Sequence[WaitingCreate]) -> list[Result]:
    """Return a result for each create, in order. Each respects the charges, tags and rules of the earlier ones."""
    if len(creates) == 1:
        return [_only_create(ctx, creates[0])]
    results: list[Result] = [partial(create.alone, ctx) for create in creates]
    began = ctx.elapsed()
    ctx.fault("api_before_decide")
    # Each step has a pass of its own. Its code then stays in the processor's caches, which saves a fifth of the time.
    try:
        creations = _creations(ctx, creates)
        neighbours = BatchNeighbours(ctx, [(create.namespace, create.request.tags) for create in creates])
        view = ctx.views.view(needs=[need for new in creations.values() for need in new.applicant.request.needs])
        candidates = {}
        for at, decided in _decide_in_turn(ctx, creations, view, neighbours).items():
            with _SkipOnError():
                candidates[at] = decided.first_candidate()
    except DatabaseUnavailable as error:
        for _ in creates:
            log_read_failure(ctx.new_uuid(), error)  # no caller has seen a uuid yet
        raise
    ctx.fault("place_after_decide")
    if len(candidates) < 2:
        return results
    try:
        attempts = admit(ctx, view, [(on, creations[at].plan) for at, on in candidates.items()], began)
    except DatabaseUnavailable as error:
        for _ in range(len(creates) - len(candidates)):  # `admit` has logged the others
            log_write_failure(ctx.new_uuid(), None, error)
        raise
    for (at, on), attempt in zip(candidates.items(), attempts, strict=True):
        if isinstance(attempt.outcome, Admitted):
            results[at] = finish(ctx, creations[at], Placed.of(on.decided, attempt))
    return results


def _decide_in_turn(
    ctx: Context, creations: Mapping[int, Creation], view: DecisionView, neighbours: BatchNeighbours
) -> dict[int, Decided]:
    """Return the decisions that offer a node, by position."""
    decisions = {}
    ranking = SharedRanking(ctx, view)
    for at, new in creations.items():
        request = new.applicant.request
        with _SkipOnError():
            around = neighbours.around(view, request)
            if around is None:
                continue
            decided = ranking.decide(new.applicant, around)
            if decided is None:
                continue
            decisions[at] = decided
            neighbours.add(new.uuid, request, decided.frame.nodes.node_ids[decided.first_try.index])
    return decisions


class _SkipOnError(AbstractContextManager[None]):
    """Suppresses the error of one create. The ordinary path raises it again, for that caller only."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, FleetError) and not isinstance(error, DatabaseUnavailable)


def _creations(ctx: Context, creates: Sequence[WaitingCreate]) -> dict[int, Creation]:
    """Return the creates by position, except retries and those that cannot succeed."""
    creations = {}
    image_named = cache(partial(image_of, ctx))
    keys = [create.retry_key for create in creates]
    used_keys = idempotency.taken(ctx.database, [(key.namespace, key.key) for key in keys if key])
    # A name that is taken would roll the whole batch back.
    names = [(create.namespace, create.request.name) for create in creates if create.request.is_named]
    used_names = instance_names.taken(ctx.database, names)
    for at, create in enumerate(creates):
        namespace = create.namespace
        request = create.request
        key = create.retry_key
        if key is not None:
            if (key.namespace, key.key) in used_keys:
                continue
            used_keys.add((key.namespace, key.key))
        if request.is_named:
            if (namespace, request.name) in used_names:
                continue
            used_names.add((namespace, request.name))
        with _SkipOnError():
            image = image_named(request.image)
            keyed = key.keyed() if key else None
            completed = with_defaults(ctx, with_default_disk(request, image), image)
            creations[at] = prepare(ctx, namespace, completed, image, keyed, by=create.by)
    return creations


def _only_create(ctx: Context, create: WaitingCreate) -> Result:
    """The next batch waits for this thread, so a create with costly rules gets one of its own."""
    namespace = create.namespace
    request = create.request
    alone = partial(create.alone, ctx)
    if not request.placement_rules and request.affinity_spec is None:
        return alone()
    try:
        neighbours = BatchNeighbours(ctx, [(namespace, request.tags)])
        is_cheap = neighbours.around(ctx.views.view(), placement_request(namespace, request, None)) is not None
    except DatabaseUnavailable as error:
        log_read_failure(ctx.new_uuid(), error)
        raise
    return alone() if is_cheap else alone
