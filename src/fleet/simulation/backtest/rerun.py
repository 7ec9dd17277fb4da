"""Places a history's requests on a model fleet, one after another, with the production engine."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from heapq import heappop, heappush

from fleet.model.capacity.supply import totals_of
from fleet.model.request import Placement, PlacementRequest
from fleet.placement.choice import best_node
from fleet.placement.columns import UNLIMITED
from fleet.placement.pipeline import decide_on
from fleet.placement.seeded_random import SEED_MAX, name_hash
from fleet.placement.stage import uses_mix
from fleet.simulation.backtest.history import History, PastRequest, Resident
from fleet.simulation.backtest.model_fleet import Holding, ModelFleet
from fleet.simulation.mix import StaleMix


@dataclass(frozen=True, slots=True, kw_only=True)
class Rerun:
    refusals: list[str]  # for each request: its code, or empty if it was placed
    homeless: int  # residents that no node could take
    mean_use: dict[str, float]  # of `cpus`, `memory_mb`, `gpus` and `nodes`, over time
    peak_use: dict[str, int]
    limits: dict[str, int | None]  # of `cpus` and `memory_mb`; None: unlimited


class Rerunner:
    def __init__(self, history: History, fleet: ModelFleet, seed: int) -> None:
        self._history = history
        self._fleet = fleet
        self._seed = seed
        strategies = {fleet.config.placement_strategy, *(past.request.strategy for past in history.requests)}
        self._needs_mix = any(map(uses_mix, strategies))
        self._mix = StaleMix()
        self._now_us = fleet.starts_at_us
        self._departures: list[tuple[int, bool, str, Holding]] = []  # True: its release; False: its guest's stop
        self._use = dict.fromkeys(("cpus", "memory_mb", "gpus", "nodes"), 0)
        self._peak = dict(self._use)
        self._integral: Counter[str] = Counter()  # use times microseconds

    def run(self, on_answer: Callable[[], None]) -> Rerun:
        history = self._history
        refusals: list[str] = []
        homeless = 0
        arrivals: list[Resident | PastRequest] = [*history.residents, *history.requests]
        # Residents that keep their nodes come first, so that the others cannot take their room.
        arrivals.sort(key=lambda arrival: (self._time_of(arrival), not self._has_home(arrival)))
        for index, arrival in enumerate(arrivals):
            self._pass_time(self._time_of(arrival))
            if isinstance(arrival, PastRequest):
                refusals.append(self._answer(arrival, f"request {len(refusals)}"))
                on_answer()
            elif not self._house(arrival, f"resident {index}"):
                homeless += 1
        self._pass_time(history.ends_at_us)
        span_us = max(1, history.ends_at_us - history.starts_at_us)
        limits = dict(zip(("cpus", "memory_mb"), self._fleet.limits.tolist(), strict=False))
        return Rerun(
            refusals=refusals,
            homeless=homeless,
            mean_use={name: self._integral[name] / span_us for name in self._use},
            peak_use=self._peak,
            limits={name: None if UNLIMITED in column else sum(column) for name, column in limits.items()},
        )

    def _time_of(self, arrival: Resident | PastRequest) -> int:
        if isinstance(arrival, Resident) and arrival.at_us < self._history.starts_at_us:
            return self._fleet.starts_at_us
        return arrival.at_us

    def _has_home(self, arrival: Resident | PastRequest) -> bool:
        return isinstance(arrival, Resident) and arrival.node in self._fleet.index

    def _house(self, resident: Resident, key: str) -> bool:
        """A resident stays on its node, even above a lower limit. If the node is gone, it is placed again."""
        request = resident.request
        at = self._fleet.index.get(resident.node)
        if at is not None and self._fleet.has_stock(at, request.needs):
            self._hold(request, key, at, resident)
            return True
        unpinned = request.model_copy(update={"placement": Placement(labels=request.placement.labels)})
        return not self._place(unpinned, key, resident)

    def _answer(self, past: PastRequest, key: str) -> str:
        if past.refusal in {"claim_exceeded", "quota_exceeded"}:
            return past.refusal
        refusal = self._place(past.request, key, past)
        for kind in past.further_gpu_kinds:
            if refusal:
                refusal = self._place(past.request.model_copy(update={"gpu_kind": kind}), key, past)
        return refusal

    def _place(self, request: PlacementRequest, key: str, arrival: Resident | PastRequest) -> str:
        """Return the code of the refusal, or an empty text."""
        seed = arrival.seed if isinstance(arrival, PastRequest) else name_hash(key) & SEED_MAX
        frame = self._fleet.frame(self._now_us)
        if self._needs_mix:
            named = request.model_copy(update={"name": key})  # the mix tells requests apart by their names
            frame = frame.with_mix(self._mix.seen_by(named, frame, self._now_us))
        decision = decide_on(request, frame, seed ^ self._seed)
        if decision.refused:
            return decision.code or "out_of_capacity"
        self._hold(request, key, best_node(decision), arrival)
        return ""

    def _hold(self, request: PlacementRequest, key: str, at: int, arrival: Resident | PastRequest) -> None:
        holding = Holding(
            key=key,
            at=at,
            amounts=request.amounts(self._fleet.config.instance_overhead_mb),
            needs=request.needs,
            sleepy=request.is_sleepy,
            placed_at_us=self._now_us,
        )
        self._fleet.add(holding, is_new=isinstance(arrival, PastRequest))
        self._count(holding, 1)
        if arrival.ends_at_us is not None:
            deleting_us = arrival.deleting_us if isinstance(arrival, PastRequest) else 0
            heappush(self._departures, (arrival.ends_at_us - deleting_us, False, key, holding))
            heappush(self._departures, (arrival.ends_at_us, True, key, holding))

    def _count(self, holding: Holding, sign: int) -> None:
        self._use["cpus"] += sign * holding.amounts.cpus
        self._use["memory_mb"] += sign * holding.amounts.memory_mb
        self._use["gpus"] += sign * totals_of(holding.needs)["gpus"]
        self._use["nodes"] = self._fleet.nodes_in_use()
        self._peak = {name: max(peak, self._use[name]) for name, peak in self._peak.items()}

    def _pass_time(self, until_us: int) -> None:
        while self._departures and self._departures[0][0] <= until_us:
            at_us, is_release, _, holding = heappop(self._departures)
            self._set_clock(at_us)
            if is_release:
                self._fleet.remove(holding)
                self._count(holding, -1)
            else:
                self._fleet.stop(holding)
        self._set_clock(until_us)

    def _set_clock(self, at_us: int) -> None:
        at_us = max(at_us, self._now_us)
        in_window_us = max(0, at_us - max(self._now_us, self._history.starts_at_us))
        for name, use in self._use.items():
            self._integral[name] += use * in_window_us
        self._now_us = at_us
        self._fleet.advance(at_us)
