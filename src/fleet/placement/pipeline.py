"""The decision: filters drop nodes, a scorer prefers some, load shedding drops busy ones, a strategy orders the rest.

The same request, cluster view and seed always give the same decision. The first stage that drops a node is that node's
reason. The stage that drops the last node determines the refusal code.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

import numpy as np

from fleet.model.input_errors import refusal_of
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.decision import Decision, Outcome
from fleet.placement import cause
from fleet.placement.cluster_view import ClusterView
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import MOVES, PlacementQuery
from fleet.placement.seeded_random import SEED_MAX
from fleet.placement.stage import Drops, NamedStage, Ordering, Scorer, all_stages, cluster_strategy, strategy_named
from fleet.placement.stages import held_room, neighbour_rules, sufficient_idle_disk
from fleet.placement.trace import DecisionTrace, StageStep


@dataclass(slots=True)
class FilterResult:
    steps: list[StageStep]
    left: Mask
    emptied: NamedStage | None = None  # the stage that dropped the last node


def decide(request: PlacementRequest, view: ClusterView, seed: int, *, explain: bool = False) -> Decision:
    """Return the nodes that fit, best first, or a refusal. With `explain`, every stage reports on every node.

    Raises:
        InvalidRequest: the strategy or the instance is unknown, or the seed is out of range.
        StrategyUnavailable: the request needs the cluster's strategy, which is not installed here.
    """
    return decide_on(request, view.frame, seed, explain=explain)


def decide_on(
    request: PlacementRequest,
    frame: FleetColumns,
    seed: int,
    *,
    explain: bool = False,
    known: Ordering | None = None,
    destinations: Mask | None = None,
) -> Decision:
    """`known` is the order of another decision with this frame, seed and strategy. It only saves work.

    `destinations` replaces the request's list, so that a planner need not name every node for every move.
    """
    if not 0 <= seed <= SEED_MAX:
        raise refusal_of([{"field": "seed", "message": f"{seed} is not within 0 to {SEED_MAX}"}])
    name = request.strategy or frame.config.placement_strategy
    strategy = strategy_named(name) if request.strategy else cluster_strategy(name)
    query = PlacementQuery.of(request, frame)
    if destinations is not None:
        query = replace(query, destinations=destinations)
    if refusal := cause.before_any_stage(query, frame):
        return _refused(refusal, DecisionTrace(query, frame, []), name, seed)
    if query.is_fork:  # forks skip all other stages; only the capacity guard applies
        stages = [named for named in all_stages() if named.name in {neighbour_rules.NAME, held_room.NAME}]
        result = walk_stages(stages, query, frame, explain=False, among=frame.mask(query.fork_home))
    else:
        result = walk_stages(all_stages(), query, frame, explain=explain)
    trace = DecisionTrace(query, frame, result.steps)
    if result.emptied:
        return _refused(cause.of_emptying(result.emptied, trace), trace, name, seed)
    reused = None if known is None else known.among(result.left)
    trace.ordering = reused or strategy.order(query, frame, np.flatnonzero(result.left), seed)
    ranked = trace.ordering.ranked
    weights = trace.ordering.weights
    home = query.resize_home
    if home >= 0 or request.reason in MOVES:
        # Under every strategy, a resize in place comes first, and a move onto saturated disks last.
        is_later = ranked != home if home >= 0 else sufficient_idle_disk.saturated(frame)[ranked]
        order = np.argsort(is_later, kind="stable")
        ranked = ranked[order]
        weights = weights[order]
    over_demand = frame.over_demand(ranked)
    # The guard checks load only where ordinary vCPUs are added.
    if request.dedicated:
        over_demand[:] = False
    elif home >= 0 and not query.added("cpus", home):
        over_demand &= ranked != home
    return Decision(Outcome.RANKED, name, seed, ranked, weights, over_demand, trace)


def _refused(why: cause.Cause, trace: DecisionTrace, strategy: str, seed: int) -> Decision:
    trace.refusal_text = why.sentence, why.detail
    no_nodes = np.empty(0, dtype=np.intp), np.empty(0, dtype=np.float64), np.empty(0, dtype=np.bool_)
    return Decision(Outcome.REFUSED, strategy, seed, *no_nodes, trace, why.code, why.stage, why.transient)


def walk_stages(
    stages: Sequence[NamedStage],
    query: PlacementQuery,
    frame: FleetColumns,
    *,
    explain: bool,
    among: Mask | None = None,
    relaxed: Collection[str] = (),
) -> FilterResult:
    """Apply the stages until no node is left; with `explain`, apply all. The `relaxed` filters are overridden."""
    all_nodes = np.ones(len(frame), dtype=np.bool_)
    left = all_nodes if among is None else among
    movable = all_nodes if query.resize_home < 0 else ~frame.mask(query.resize_home)
    steps: list[StageStep] = []
    shedding: list[StageStep] = []
    emptied: NamedStage | None = None
    winners: Mask | None = None  # of the scorer; the losers stay in `left` until load shedding is done
    optional: str | None = None  # the latest filter that could be overridden, and is not
    yields_to_pressure = False  # whether that filter does
    for named in stages:
        stage = named.stage
        if isinstance(stage, Scorer):
            if (scores := stage.score(query, frame)) is not None and left.any():
                lost: Mask = (scores < scores[_calm_if_any(left, query, frame)].max()) & movable
                winners = left & ~lost
                steps.append(StageStep(named, left, [(stage.reasons[0], lost)], winners, left))
            continue
        if (drops := stage.drops(query, frame)) is None:
            continue
        drops = [(reason, mask) for reason, mask in drops if np.count_nonzero(mask)]
        if stage.spares_resize_home and query.resize_home >= 0:
            drops = [(reason, mask & movable) for reason, mask in drops]
        before = left & winners if stage.sheds_load and winners is not None else left
        step = StageStep(named, before, drops, _without(drops, before), all_nodes if explain else before)
        steps.append(step)
        if stage.sheds_load:
            shedding.append(step)
        left = step.after if before is left else _without(drops, left)
        if drops and not emptied and stage.may_yield(query, frame):
            if named.name not in relaxed and left.any():
                optional = named.name
                yields_to_pressure = stage.yields_to_pressure
            else:  # override it now: it left no node, or this is the relaxed pass
                step.overridden = True
                step.after = before
                left = before
        if not emptied and not np.count_nonzero(left):
            emptied = named
            if not explain:
                break
    # An optional filter must not cause a refusal, even if a later stage drops the nodes that it kept.
    if emptied and optional:
        again = walk_stages(stages, query, frame, explain=explain, among=among, relaxed={*relaxed, optional})
        if not again.emptied:
            return again
    # Nor must a preference send a guest to a node under pressure.
    elif optional and yields_to_pressure and not _calm(left, query, frame).any():
        again = walk_stages(stages, query, frame, explain=explain, among=among, relaxed={*relaxed, optional})
        if _calm(again.left, query, frame).any():
            return again
    if emptied or winners is None:
        return FilterResult(steps, left, emptied)
    return FilterResult(steps, _keep_winners(winners, left, shedding, _calm_if_any(left, query, frame)))


def _calm(nodes: Mask, query: PlacementQuery, frame: FleetColumns) -> Mask:
    """Leave out the nodes under pressure. A resize in place chooses no node, so its own counts as calm."""
    pressed = frame.nodes.pressed
    if pressed is None:
        return nodes
    calm = nodes & ~pressed
    if query.resize_home >= 0:
        calm[query.resize_home] = nodes[query.resize_home]
    return calm


def _calm_if_any(nodes: Mask, query: PlacementQuery, frame: FleetColumns) -> Mask:
    calm = _calm(nodes, query, frame)
    return calm if calm.any() else nodes


def _without(drops: Drops, nodes: Mask) -> Mask:
    for _, mask in drops:
        nodes = nodes & ~mask
    return nodes


def _keep_winners(winners: Mask, left: Mask, shedding: Sequence[StageStep], calm: Mask) -> Mask:
    """Load shedding may narrow the scorer's winners. It is overridden if it leaves none of them among the `calm`."""
    if (winners & calm).any():
        return winners & left
    for step in shedding:
        step.before = step.after = step.scope = winners
        step.overridden = True
    return winners
