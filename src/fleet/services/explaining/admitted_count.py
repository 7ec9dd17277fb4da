"""How many of the instances that the nodes have room for would be admitted. This asks what `rehearse` asks."""

from collections import Counter
from dataclasses import replace
from typing import Any, Final, NamedTuple

from fleet.model.capacity.admission import Stage
from fleet.model.capacity.payer import Denial
from fleet.model.networks.network_access import networks_on
from fleet.model.request import PlacementRequest
from fleet.placement.choice import best_node
from fleet.placement.explain.payer_edits import bisect_largest
from fleet.placement.explain.rehearsal import Scenario, rehearse
from fleet.placement.explain.shape_count import UNBOUNDED, Locking, ShapeCount
from fleet.placement.explain.what_if import with_arrival
from fleet.placement.fleet_columns import FleetColumns
from fleet.services.base.context import Context
from fleet.services.operations.creation import joining
from fleet.services.scheduling.survival_forecast import SurvivalForecast

PROVEN_MAX: Final = 200  # instances; each takes a decision and a proof


class ProvenCount(NamedTuple):
    fits: int
    is_complete: bool  # false: the proofs or the time ran out, so more may fit


class RangeCount(NamedTuple):
    fits: int
    network: str


def by_payer(scenario: Scenario, locking: Locking) -> dict[str, Any]:
    """Return how many instances the payer admits, and what limits them."""
    payer = scenario.payer
    assert payer is not None
    each = scenario.bill(None)

    def denials(count: int) -> list[Denial]:
        bill = each.times(count, lost_mb=locking.lost_by(count))
        return [denial for denial in payer.denials(bill) if denial.stage is not Stage.RESERVE]  # `count_shape` has it

    if not denials(UNBOUNDED):
        return {"payer": str(payer.stage), "fits": None, "binds": None}
    fits = bisect_largest(lambda count: not denials(count), 1, UNBOUNDED) or 0
    denial = denials(fits + 1)[0]
    if denial.stage is Stage.QUOTA:
        return {"payer": str(denial.stage), "fits": fits, "binds": next(iter(denial.lacking))}
    binds = next(iter(denial.lacking)) if denial.stage is payer.stage else "unclaimed_memory_mb"
    return {"payer": str(payer.stage), "fits": fits, "binds": binds}


def by_ranges(ctx: Context, request: PlacementRequest, frame: FleetColumns, found: ShapeCount) -> RangeCount | None:
    """Return how many of the instances get their addresses, or None if all do. Nodes can differ in their default."""
    if not frame.config.networks:
        return None
    on_networks = Counter[tuple[str, ...]]()
    for attributes, count in zip(frame.nodes.attributes, found.counts.tolist(), strict=True):
        on_networks[tuple(networks_on(request, attributes.offer))] += count
    fits = 0
    binding = None
    for names, count in on_networks.items():
        room = joining.room(ctx, request.model_copy(update={"networks": list(names)}))
        if room is not None and room.free < count:
            fits += room.free
            binding = room.network
        else:
            fits += count
    return RangeCount(fits, binding) if binding else None


def without_stranding(scenario: Scenario, most: int) -> ProvenCount:
    """Place up to `most` instances one by one, and count those that are admitted."""
    request = scenario.request
    frame = scenario.frame
    survival = scenario.survival
    assert isinstance(survival, SurvivalForecast)
    size = request.amounts(frame.config.instance_overhead_mb)
    for count in range(min(most, PROVEN_MAX)):
        # Fixed seeds give the same count each time. `most` is within what the payer admits.
        verdict = rehearse(replace(scenario, frame=frame, seed=count, survival=survival, payer=None))
        if not verdict.is_admitted:
            return ProvenCount(count, is_complete=not verdict.survival.is_late)
        at = best_node(verdict.decision, scenario.failing)
        survival = survival.with_placed(verdict.decision, at)
        frame = with_arrival(frame, None, at, size, request.needs, sleepy=request.is_sleepy)
    return ProvenCount(min(most, PROVEN_MAX), is_complete=most <= PROVEN_MAX)
