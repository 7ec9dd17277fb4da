"""What nodes lack for a request, in figures and in words, and the one-line hint that is stored with a refusal."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from fleet.model.capacity.resources import DIMENSIONS, amount_text, noun_of
from fleet.model.scheduling.decision import Decision
from fleet.model.storage import storage_pools
from fleet.placement import locked_memory, stocks
from fleet.placement.columns import COLUMN_MAX, CORDONED, STATES, UNKNOWN, Ints, Mask
from fleet.placement.explain import cells
from fleet.placement.explain.ruled_out import reason_words
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import Filter, all_stages
from fleet.placement.stages.node_pin import NOT_THE_PINNED
from fleet.placement.stages.resources import POOL_MISSING, POOL_NEARLY_FULL, POOL_OFFLINE
from fleet.placement.stages.scheduling_state import MIGRATION_SOURCE, NOT_A_DESTINATION

# The reasons for which a pool takes no disk of any size.
POOL_STATES: Final = {POOL_MISSING.code: "missing", POOL_OFFLINE.code: "offline", POOL_NEARLY_FULL.code: "nearly full"}
_IN_WORDS: Final = "features"  # the name of this stage would not say what a node lacks


class Drop(NamedTuple):
    stage: str
    reason: str
    nodes: Mask


def all_drops(query: PlacementQuery, frame: FleetColumns, stages: set[str] | None = None) -> list[Drop]:
    """Run the given filters (default: all) on every node, except those that are only a preference."""
    drops = []
    for named in all_stages():
        stage = named.stage
        if isinstance(stage, Filter) and (stages is None or named.name in stages) and not stage.may_yield(query, frame):
            checked = np.arange(len(frame)) != query.resize_home if stage.spares_resize_home else True
            drops += [Drop(named.name, reason.code, mask & checked) for reason, mask in stage.drops(query, frame) or ()]
    return [drop for drop in drops if drop.nodes.any()]


def filters_where(test: Callable[[Filter], bool]) -> set[str]:
    return {named.name for named in all_stages() if isinstance(named.stage, Filter) and test(named.stage)}


def union(frame: FleetColumns, drops: Iterable[Drop]) -> Mask:
    nodes = np.zeros(len(frame), dtype=np.bool_)
    for drop in drops:
        nodes |= drop.nodes
    return nodes


def never_sampled(frame: FleetColumns) -> Mask:
    is_awaited = np.isin(frame.counter("state"), [STATES.index(state) for state in ("created", "active", "missing")])
    return np.asarray(is_awaited & (frame.counter("sample_at_us") == UNKNOWN))


def names_of(frame: FleetColumns, mask: Mask) -> list[str]:
    return sorted(frame.nodes.names[at] for at in np.flatnonzero(mask))


def abbreviate(items: Sequence[str], limit: int = 3, total: int | None = None) -> str:
    """Return `a, b, c and 2 more`. Pass `total` if `items` is truncated already."""
    more = (total or len(items)) - limit
    return ", ".join(items[:limit]) + (f" and {more} more" if more > 0 else "")


def largest(frame: FleetColumns, values: Ints, among: Mask) -> tuple[int, str]:
    """Return the maximum among some nodes and its text, which says if it is not the maximum of the fleet."""
    most = int(np.where(among, values, -1).max())
    node = f" ({names_of(frame, among & (values == most))[0]})" if most > 0 else ""
    scope = ", except on nodes that are ruled out for other reasons" if (values > most).any() else ""
    return most, f"{most}{node}{scope}"


def counted(amount: int, noun: str) -> str:
    return f"{amount} {noun}{'' if amount == 1 else 's'}"


def drop_counts(counts: Mapping[str, Mapping[str, int]], short_resources: Sequence[str] = ()) -> str:
    """Return `7 sufficient_idle_memory, 3 resources (not enough licence)`, the largest count first."""
    lacks = _resource_lacks(counts.get("resources", {}), short_resources)
    labels = {"resources": f"resources ({lacks})"} if lacks else {}
    totals = []
    for stage, reasons in counts.items():
        if stage == _IN_WORDS:
            totals += [(count, reason_words(stage, reason)) for reason, count in reasons.items()]
        else:
            totals.append((sum(reasons.values()), labels.get(stage, stage)))
    return ", ".join(f"{count} {stage}" for count, stage in sorted(totals, key=lambda item: -item[0]))


def _resource_lacks(reasons: Mapping[str, int], short_resources: Sequence[str]) -> str:
    parts = [not_enough(short_resources)] if short_resources and reasons.keys() - POOL_STATES.keys() else []
    pools = " or ".join(filter(None, map(storage_pools.pool_of, short_resources)))
    subject = f"pool {pools}" if pools else "a pool"
    parts += [f"{subject} is {state} on {reasons[code]}" for code, state in POOL_STATES.items() if code in reasons]
    return ", ".join(parts)


def not_enough(resources: Sequence[str]) -> str:
    return f"not enough {' or '.join(map(noun_of, resources))}"


def refusal_counts(counts: Mapping[str, Mapping[str, int]], short_resources: Sequence[str]) -> str:
    """Like `drop_counts`, but a move gets its reasons in words, and last the nodes that were never candidates."""
    own = counts.get("scheduling_state", {})
    if MIGRATION_SOURCE.code not in own and NOT_A_DESTINATION.code not in own:
        return drop_counts(counts, short_resources)
    meanings = _meanings()
    parts = []
    for stage, reasons in counts.items():
        if stage == _IN_WORDS or (stage == "resources" and short_resources):
            parts.append(drop_counts({stage: reasons}, short_resources))
            continue
        for reason, count in reasons.items():
            if reason not in {MIGRATION_SOURCE.code, NOT_A_DESTINATION.code}:
                parts.append(f"{count} {stage} ({meanings.get((stage, reason), reason)})")
    if NOT_A_DESTINATION.code in own:
        parts.append(f"{own[NOT_A_DESTINATION.code]} cannot receive this instance")
    if MIGRATION_SOURCE.code in own:
        parts.append("1 is its current node")
    return ", ".join(parts)


def of_own_node(counts: Mapping[str, Mapping[str, int]]) -> dict[str, dict[str, int]]:
    """Leave out the nodes that were not considered, because the instance stays where it is."""
    return {
        stage: {reason: count}
        for stage, reasons in counts.items()
        for reason, count in reasons.items()
        if reason not in {NOT_A_DESTINATION.code, NOT_THE_PINNED.code}
    }


def reasons_of_one_node(counts: Mapping[str, Mapping[str, int]], short_resources: Sequence[str]) -> str:
    if short_resources and counts.get("resources", {}).keys() - POOL_STATES.keys():
        return not_enough(short_resources)
    meanings = _meanings()
    return ", ".join(meanings.get((stage, reason), reason) for stage, reasons in counts.items() for reason in reasons)


def _meanings() -> dict[tuple[str, str], str]:
    return {(named.name, reason.code): reason.meaning for named in all_stages() for reason in named.stage.reasons}


def other_kind(query: PlacementQuery, frame: FleetColumns) -> str | None:
    """Say if nodes cannot receive an instance because only one of the two nodes is simulated."""
    home = max(query.source, query.resize_home)
    if home < 0 or query.destinations is None or query.is_pinned:
        return None
    simulated = frame.nodes.simulated
    count = int(np.count_nonzero(~query.destinations & (simulated != simulated[home])))
    if not count:
        return None
    own, other = ("simulated", "real") if simulated[home] else ("real", "simulated")
    return f"a guest of a {own} node cannot move to the {counted(count, f'{other} node')}"


def shortfall(query: PlacementQuery, dimension: str, free: Ints) -> Ints:
    """Return by how much `free` is too small on each node; 0 where it is enough."""
    wanted = query.added_each(dimension, np.arange(len(free)))
    return np.where(query.short_of(dimension, free), wanted - free, 0)


def shortfalls(query: PlacementQuery, frame: FleetColumns) -> Ints:
    """Return one row of shortfalls for each of `DIMENSIONS`."""
    frame = stocks.unlocked(query, frame)
    rows = np.array([shortfall(query, dimension, frame.headroom(dimension)) for dimension in DIMENSIONS])
    lost_mb = stocks.lost_by(query, frame)
    if lost_mb.any():
        wanted_mb = query.added_each("memory_mb", np.arange(len(frame))) + lost_mb
        rows[1] = np.maximum(rows[1], np.where(lost_mb > 0, wanted_mb - frame.headroom_memory, 0))
    return rows


def lacking_on(query: PlacementQuery, frame: FleetColumns, at: int) -> dict[str, int]:
    """Return the known shortfalls of one node, including GPUs and custom resources."""
    lacking = dict(zip(DIMENSIONS, shortfalls(query, frame)[:, at].tolist(), strict=True))
    lacking |= stocks.shortfalls(query, frame, at)
    for need, most in cells.most(query, frame).items():
        if need.local:
            lacking[need.resource] = need.amount - int(most[at])
    return {name: amount for name, amount in lacking.items() if 0 < amount <= COLUMN_MAX}


def amounts_text(amounts: dict[str, int], gpu_profile: str = "") -> str:
    return " and ".join(amount_text(amount, name, gpu_profile) for name, amount in amounts.items())


def too_small(query: PlacementQuery, frame: FleetColumns) -> Mask:
    """Return the nodes whose limits cannot hold the request. An amount that the instance already has does not count."""
    wanted = np.array([[getattr(query.amounts, dimension)] for dimension in DIMENSIONS])
    limits = locked_memory.limits_when_empty(frame)
    limits[1] -= stocks.lost_memory(frame, query.request.resource_needs)
    return np.asarray(((limits < wanted) & (shortfalls(query, frame) > 0)).any(axis=0))


def never_fits(query: PlacementQuery, frame: FleetColumns) -> Mask:
    """Return the nodes whose limits or hardware could not hold the request even if they were empty."""
    hopeless = too_small(query, frame)
    for name, available, total, headroom in (
        ("memory_mb", "memory_available", "memory_max", frame.measured_memory),
        ("disk_gb", "disk_free_gb", "disk_total_gb", frame.measured_disk),
    ):
        size = frame.sample.column(total)
        short = shortfall(query, name, headroom)
        hopeless |= (size != UNKNOWN) & (short > 0) & (frame.sample.column(available) + short > size)
    return hopeless | stocks.too_small(query, frame)


def exceeds_every_limit(query: PlacementQuery, frame: FleetColumns, among: Mask) -> bool:
    known = among & (frame.limits >= 0).all(axis=0)
    return bool(known.any() and too_small(query, frame)[known].all())


def distance(query: PlacementQuery, lacking: Ints) -> NDArray[np.float64]:
    """Return how far each node is from fitting: the number of short dimensions, plus a fraction for the amounts."""
    wanted = np.array([[max(1, getattr(query.amounts, name))] for name in DIMENSIONS])
    share = (lacking / wanted).sum(axis=0)
    return np.asarray(np.count_nonzero(lacking, axis=0) + share / (1 + share))


def cheapest(frame: FleetColumns, among: Mask, cost: NDArray[np.float64]) -> int:
    """Return the index of the node with the lowest cost. The name breaks ties."""
    nodes = np.flatnonzero(among)
    return int(nodes[np.lexsort((frame.nodes.name_rank[nodes], cost[nodes]))[0]])


def _first_drops(decision: Decision, *prefixes: str) -> list[Drop]:
    stages = decision.evidence.masks().items()
    drops = (Drop(stage, reason, mask) for stage, reasons in stages for reason, mask in reasons.items())
    return [drop for drop in drops if drop.reason.startswith(prefixes)]


def nearest(decision: Decision, query: PlacementQuery, frame: FleetColumns) -> int | None:
    """Return the index of the node that lacks least, among those that lack only capacity."""
    lacking = shortfalls(query, frame)
    most = lacking.max(axis=0)
    near = union(frame, _first_drops(decision, "over_limit", "below_")) & (most > 0) & (most <= COLUMN_MAX)
    later_stages = filters_where(lambda stage: stage.sheds_load or stage.refusal.startswith("affinity_"))
    near &= ~union(frame, all_drops(query, frame, later_stages))
    near &= ~stocks.too_small(query, frame) & ~stocks.offline(frame, query.request.resource_needs)
    return cheapest(frame, near, distance(query, lacking)) if near.any() else None


def remedy(decision: Decision, query: PlacementQuery, frame: FleetColumns, among: Callable[[], Mask]) -> str:
    """Return the hint for a refusal. `among` finds the nodes that reached the capacity stages; it is costly."""
    if not decision.refused or decision.stage is None:
        return ""
    if decision.code == "no_schedulable_nodes":
        unfit = union(frame, (drop for drop in all_drops(query, frame) if drop.reason != "cordoned"))
        if names := names_of(frame, (frame.counter("scheduling") == CORDONED) & ~unfit):
            return f"uncordon {'one of ' if len(names) > 1 else ''}{such_as(names[0], len(names))}"
        stale = decision.counts.get("node_state", {}).get("stale_sample", 0)
        return f"{counted(stale, 'node')} sent no fresh sample: check that sf-resources runs there" if stale else ""
    if decision.stage == "failure_reserve":
        return "ask for less, delete instances or add a node: the free capacity is reserved for the loss of a node"
    if exceeds_every_limit(query, frame, among()):
        return "ask for less, or register a larger node: waiting cannot help"
    if (best := nearest(decision, query, frame)) is not None:
        lacking = amounts_text(lacking_on(query, frame, best), query.gpus.profile)
        return f"nearest is {frame.nodes.names[best]}: it lacks {lacking}"
    if unknown := max(_first_drops(decision, "unknown_"), key=lambda drop: int(drop.nodes.sum()), default=None):
        names = names_of(frame, unknown.nodes)
        return f"{unknown.reason} on {such_as(names[0], len(names))}: check what sf-resources measures there"
    return ""


def such_as(name: str, count: int) -> str:
    return name if count == 1 else f"{count} nodes, such as {name}"
