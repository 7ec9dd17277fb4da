"""One run of a scenario under one strategy, as a discrete-event simulation.

Each process is a generator that yields the microseconds until it continues. Processes that are due at the same time
run in the order in which they were scheduled. Candidates are tried by the service's own `Walk`.
"""

import itertools
import math
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from typing import Any, Final, NamedTuple

from fleet.model.capacity.admission import Admitted, Busy
from fleet.model.capacity.resources import Amounts
from fleet.model.request import PlacementRequest
from fleet.placement.stage import shuffle_window
from fleet.placement.walk import DEADLINE_SECONDS, FINAL_WAIT_SECONDS, Refresh, Walk
from fleet.simulation.driver import LoadDriver, RefusedTask
from fleet.simulation.figures import SimulationTally
from fleet.simulation.ledger import Allocation, MemoryLedger, StaleView
from fleet.simulation.scenario import SECOND_US, Arrival, KeyedRandom, NodeSpec, Scenario
from fleet.simulation.tally import PlacedTask, UsagePoint

# Steps of a placement, rounded from the benchmarks.
READ_US: Final = 1_000
DECIDE_US: Final = 1_000
BUSY_US: Final = 500
REFUSED_US: Final = 1_500
RETRY_US: Final = 15 * SECOND_US  # of a request that waits for capacity
# Guests.
BOOT_US: Final = 2_500_000
AWAKE_MEAN_US: Final = 900 * SECOND_US
ASLEEP_MEAN_US: Final = 2700 * SECOND_US
LOAD_PER_VCPU_MAX: Final = 0.4  # drawn uniformly for each guest
OBSERVATIONS: Final = 200


@dataclass(frozen=True, slots=True)
class RunResult:
    strategy: str
    seed: int
    figures: dict[str, Any]
    points: Sequence[UsagePoint] = ()

    @property
    def faults(self) -> list[str]:
        """Violated invariants. Each outcome is counted separately, so their sum is a real check."""
        figures = self.figures
        faults = []
        if figures["oversold"]:
            faults.append(f"{figures['oversold']} placements exceeded a limit or took a bound GPU")
        outcomes = {name: figures[name] for name in ("placed", "refused", "expired", "pending")}
        if sum(outcomes.values()) != figures["requested"]:
            faults.append(f"{outcomes} do not add up to {figures['requested']} requests")
        return [f"{self.strategy}, seed {self.seed}: {fault}" for fault in faults]


@dataclass(slots=True)
class HostModel:
    """The guests of one node. Measured load follows them with a time constant of 60 s, resident memory with 120 s."""

    spec: NodeSpec
    allocated: Amounts = field(default_factory=Amounts)
    _awake: dict[int, tuple[int, float]] = field(default_factory=dict)  # memory and load by guest
    _awake_mb: int = 0
    _load: float = 0.0
    _measured_mb: float = 0.0
    _measured_load: float = 0.0
    _measured_at_us: int = 0

    def resume(self, guest: int, memory_mb: int, load: float, now_us: int) -> int:
        """Boot or wake a guest. Return the MiB of its memory that the node lacks."""
        self._advance(now_us)
        free_mb = max(0, self.spec.memory_mb - self.spec.reserved_memory_mb - self._awake_mb)
        self._awake[guest] = (memory_mb, load)
        self._awake_mb += memory_mb
        self._load += load
        return max(0, memory_mb - free_mb)

    def suspend(self, guest: int, now_us: int) -> None:
        """Stop a guest if it is awake. Its memory is free at once."""
        if guest in self._awake:
            self._advance(now_us)
            memory_mb, load = self._awake.pop(guest)
            self._measured_mb *= (self._awake_mb - memory_mb) / self._awake_mb
            self._awake_mb -= memory_mb
            self._load = max(0.0, self._load - load)

    def sample(self, now_us: int) -> dict[str, Any]:
        self._advance(now_us)
        return self.spec.metrics(self.allocated, self._measured_load, round(self._measured_mb))

    def _advance(self, now_us: int) -> None:
        minutes = (now_us - self._measured_at_us) / (60 * SECOND_US)
        self._measured_load = self._load + (self._measured_load - self._load) * math.exp(-minutes)
        self._measured_mb = self._awake_mb + (self._measured_mb - self._awake_mb) * math.exp(-minutes / 2)
        self._measured_at_us = now_us


class _Serving(NamedTuple):
    """A request that a worker is placing."""

    view: StaleView
    attempt: int
    effort: Counter[str]


class Simulation:
    """The simulated fleet as a `LoadTarget`. `on_answer` is called after the final answer to each request."""

    def __init__(self, scenario: Scenario, strategy: str, on_answer: Callable[[], None] = lambda: None) -> None:
        self._scenario = replace(scenario, config=replace(scenario.config, placement_strategy=strategy))
        self._on_answer = on_answer
        self._random = KeyedRandom(scenario.seed)
        self._hosts = [HostModel(spec) for spec in scenario.nodes]
        self._ledger = MemoryLedger(self._scenario)
        self._tally = SimulationTally(self._ledger.rows, scenario.arrivals, lambda: self._now_us)
        self._driver = LoadDriver(self, self._tally)
        self._serving: dict[int, _Serving] = {}  # by arrival index
        views = [StaleView(self._ledger, scenario.staleness_us) for _ in range(scenario.workers)]
        self._slots = deque(itertools.islice(itertools.cycle(views), scenario.concurrency))
        self._queue: deque[tuple[Arrival, int]] = deque()  # with the number of earlier attempts
        self._pending: set[int] = set()
        self._outstanding = len(scenario.arrivals)  # answers and departures still to come
        self._now_us: int = 0
        self._agenda: list[tuple[int, int, Iterator[int]]] = []
        self._sequence = itertools.count()

    def run(self) -> RunResult:
        scenario = self._scenario
        until_us = self._scenario.until_us
        for node in range(len(self._hosts)):
            self._schedule(self._publish(node), 1 + self._random.below(scenario.sample_period_us, "phase", node))
        self._schedule(self._reconcile())
        self._schedule(self._arrive())
        self._schedule(self._observe(until_us or (scenario.arrivals[-1].at_us if scenario.arrivals else 0)))
        while self._outstanding if until_us is None else self._agenda[0][0] <= until_us:
            self._now_us, _, process = heappop(self._agenda)
            if (delay_us := next(process, None)) is not None:
                self._schedule(process, delay_us)
        figures = self._tally.figures(until_us or self._now_us, len(self._pending))
        return RunResult(scenario.config.placement_strategy, scenario.seed, figures, self._tally.points)

    def _schedule(self, process: Iterator[int], delay_us: int = 0) -> None:
        heappush(self._agenda, (self._now_us + max(0, delay_us), next(self._sequence), process))

    def _arrive(self) -> Iterator[int]:
        for arrival in self._scenario.arrivals:
            yield arrival.at_us - self._now_us
            self._tally.requested[arrival.shape.size_class] += 1
            self._pending.add(arrival.index)
            self._queue.append((arrival, 0))
            self._dispatch()

    def _dispatch(self) -> None:
        while self._queue and self._slots:
            self._schedule(self._serve(*self._queue.popleft(), self._slots.popleft()))

    def _serve(self, arrival: Arrival, attempt: int, view: StaleView) -> Iterator[int]:
        """Run one create. Then start its guest, refuse it, or queue it again."""
        shape = arrival.shape
        tally = self._tally
        effort = Counter[str]()
        self._serving[arrival.index] = _Serving(view, attempt, effort)
        outcome = yield from self._driver.create(arrival, will_wait=self._scenario.wait_us > 0)
        del self._serving[arrival.index]
        tally.counts.update(effort, contended=int(effort["busy_tries"] > 0))
        self._slots.append(view)
        self._dispatch()
        if isinstance(outcome, PlacedTask):
            tally.latencies_us.append(self._now_us - arrival.at_us)
            tally.counts["delayed"] += attempt > 0
            self._schedule(self._guest(outcome.detail), BOOT_US)
            if arrival.lifetime_us is not None:
                self._outstanding += 1
                self._schedule(self._depart(arrival), arrival.lifetime_us)
        else:
            if shape.gpus and outcome.code != "placement_busy":
                tally.note_gpu_refusal(shape)
            remaining_us = arrival.at_us + self._scenario.wait_us - self._now_us
            if not self._scenario.wait_us or not outcome.transient:
                tally.counts["never_fits"] += shape in tally.never_fit
            elif remaining_us < RETRY_US:
                yield remaining_us
                tally.counts["expired"] += 1
            else:
                yield RETRY_US
                self._queue.append((arrival, attempt + 1))
                self._dispatch()
                return
            tally.rejected[shape.size_class] += 1
        self._pending.remove(arrival.index)
        self._outstanding -= 1
        self._on_answer()

    def create(self, task: Arrival, gpu_kind: str, turn: int) -> Generator[int, None, PlacedTask | RefusedTask]:
        """Decide, then try the ranked nodes until one admits, all are full, or the deadline passes."""
        view, attempt, effort = self._serving[task.index]
        key = ("placing", task.index, attempt, turn)
        shape = task.shape
        random = self._random
        refreshes = 0
        request = PlacementRequest(
            name=f"i{task.index}", gpu_kind=gpu_kind, sleep_after_idle_seconds=300 if shape.sleepy else 0, **shape.sizes
        )
        amounts = request.amounts(self._scenario.config.instance_overhead_mb)
        walk = Walk(
            late=lambda: self._now_us >= deadline_us,
            draw=lambda count, *more: random.uniforms(count, *key, *more),
            window=shuffle_window(request.strategy or self._scenario.config.placement_strategy),
        )

        def rank(*, fresh: bool) -> Generator[int, None, RefusedTask | None]:
            yield READ_US
            decision = view.decide(request, random.subseed(*key, "decide", refreshes, fresh), self._now_us, fresh=fresh)
            yield DECIDE_US
            if decision.refused:
                return RefusedTask(decision.code or "out_of_capacity", decision.stage or "", decision.transient)
            effort["walks"] += 1
            walk.rank(decision.ranked_indices[~decision.over_demand], decision.ranked_indices[decision.over_demand])
            return None

        # A refusal counts only on counters that were read after the request arrived.
        if (yield from rank(fresh=False)) and (rejection := (yield from rank(fresh=True))):
            return rejection
        deadline_us: int = self._now_us + int(DEADLINE_SECONDS * SECOND_US)
        for step in walk.steps():
            if isinstance(step, Refresh):
                yield int(random.uniform(*key, "backoff", refreshes) * step.pause_seconds * SECOND_US)
                if rejection := (yield from rank(fresh=True)):
                    return rejection
                refreshes += 1
                continue
            if step.wait:
                yield from self._wait_for_row(step.index, self._now_us + round(FINAL_WAIT_SECONDS * SECOND_US))
            charge = Allocation(task.index, step.index, amounts, shape.sleepy, self._now_us)
            outcome = self._ledger.admit(charge, request.gpu_request, waived=step.waived)
            effort["tries"] += 1
            if isinstance(outcome, Admitted):
                effort["waived"] += step.waived
                yield self._ledger.rows[step.index].locked_until_us - self._now_us
                self._ledger.commit(step.index)
                return PlacedTask(self._hosts[step.index].spec.name, amounts, charge)
            effort["busy_tries" if isinstance(outcome, Busy) else "refused_tries"] += 1
            yield BUSY_US if isinstance(outcome, Busy) else REFUSED_US
            walk.tried(step.index, outcome)
        return RefusedTask(
            "out_of_capacity" if walk.fleet_is_full else "placement_busy", "capacity_guard", transient=True
        )

    def delete(self, placed: PlacedTask) -> Iterator[int]:
        charge: Allocation = placed.detail
        yield from self._wait_for_row(charge.node)
        self._ledger.release(charge, self._now_us)
        if charge.booted_at_us is not None:
            self._hosts[charge.node].suspend(charge.index, self._now_us)
            self._hosts[charge.node].allocated -= charge.amounts

    def _wait_for_row(self, node: int, deadline_us: float = math.inf) -> Iterator[int]:
        while (delay_us := min(self._ledger.rows[node].locked_until_us, deadline_us) - self._now_us) > 0:
            yield int(delay_us)

    def _guest(self, charge: Allocation) -> Iterator[int]:
        """Boot a guest. A sleepy one then sleeps and wakes until its charge is released."""
        guest = charge.index
        host = self._hosts[charge.node]
        charges = self._ledger.rows[charge.node].charges
        if guest not in charges:
            return
        load = charge.amounts.cpus * (LOAD_PER_VCPU_MAX * self._random.uniform("load", guest))
        charge.booted_at_us = self._now_us
        host.allocated += charge.amounts
        host.resume(guest, charge.amounts.memory_mb, load, self._now_us)
        for cycle in itertools.count() if charge.sleepy else ():
            yield int(self._random.exponential(AWAKE_MEAN_US, "awake", guest, cycle))
            if guest not in charges:
                return
            host.suspend(guest, self._now_us)
            self._tally.counts["sleeps"] += 1
            yield int(self._random.exponential(ASLEEP_MEAN_US, "asleep", guest, cycle))
            if guest not in charges:
                return
            self._tally.wake_shortfalls_mb.append(host.resume(guest, charge.amounts.memory_mb, load, self._now_us))

    def _depart(self, arrival: Arrival) -> Iterator[int]:
        yield from self._driver.delete(arrival)
        self._outstanding -= 1

    def _publish(self, node: int) -> Iterator[int]:
        while True:
            yield from self._wait_for_row(node)
            self._ledger.publish(node, self._hosts[node].sample(self._now_us), self._now_us)
            yield self._scenario.sample_period_us

    def _reconcile(self) -> Iterator[int]:
        while True:
            yield self._scenario.config.reconcile_interval_seconds * SECOND_US
            self._ledger.decay_demand(self._now_us)

    def _observe(self, span_us: int) -> Iterator[int]:
        for number in range(OBSERVATIONS + 1):
            if delay_us := span_us * number // OBSERVATIONS - self._now_us:
                yield delay_us
            self._tally.observe(self._now_us)
