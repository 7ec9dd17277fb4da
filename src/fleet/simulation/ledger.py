"""The ledger in memory, and each worker's stale view of it. The guard uses the formulas of the real ledger."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any, Final

from fleet.model.capacity import capacity
from fleet.model.capacity.admission import Admitted, Busy, Refused, Stage
from fleet.model.capacity.resources import DIMENSIONS, Amounts, DimensionFigure, Limits
from fleet.model.hardware.gpu_inventory import NO_GPUS, GpuDevice, GpuInventory, GpuRequest, choose
from fleet.model.nodes.figures import measured_of
from fleet.model.nodes.node import CapacityRow, NodeRecord
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.decision import Decision
from fleet.placement.cluster_view import ClusterView
from fleet.placement.pipeline import decide_on
from fleet.placement.stage import uses_mix
from fleet.simulation.mix import StaleMix
from fleet.simulation.scenario import SECOND_US, NodeSpec, Scenario

# How long a transaction locks a node's row. These rounded benchmark results only decide how much requests overlap.
ADMIT_LOCK_US: Final = 3_000
RELEASE_LOCK_US: Final = 2_000
PUBLISH_LOCK_US: Final = 1_000
CLUSTER_LOCK_US: Final = 400  # the last part of an admission also locks the cluster's row


@dataclass(slots=True)
class Allocation:
    """The charge of arrival `index` on the node at position `node`."""

    index: int
    node: int
    amounts: Amounts
    sleepy: bool
    placed_at_us: int
    gpus: tuple[str, ...] = ()
    booted_at_us: int | None = None


@dataclass(slots=True)
class MemoryRow:
    """One node's row. Views see a change only after the commit, in `committed` and `counters`."""

    spec: NodeSpec
    gpus: GpuInventory = NO_GPUS
    used: Amounts = field(default_factory=Amounts)
    pending: Amounts = field(default_factory=Amounts)  # not yet part of a sample
    sleepy_memory_mb: int = 0
    demand_milli: int = 0
    load_milli: int = 0
    threads: int = 0
    sample_at_us: int = 0
    locked_until_us: int = 0
    charges: dict[int, Allocation] = field(default_factory=dict)
    limits: Limits = field(init=False)
    metrics: Mapping[str, Any] = field(init=False)
    committed: NodeRecord = field(init=False)
    counters: tuple[Any, ...] = ()

    def bind(self, uuids: tuple[str, ...], holder: str | None) -> None:
        if uuids:
            devices = (replace(gpu, bound_to=holder) if gpu.uuid in uuids else gpu for gpu in self.gpus.devices)
            self.gpus = replace(self.gpus, devices=tuple(devices))


class MemoryLedger:
    """The rows by node position. Callers of `release` and `publish` first wait until the row is unlocked."""

    def __init__(self, scenario: Scenario) -> None:
        self.config = scenario.config
        self.rows = [MemoryRow(spec) for spec in scenario.nodes]
        self.commit_log: list[int] = []  # node positions; each view keeps a cursor into both logs
        self.sample_log: list[int] = []
        self.mix = StaleMix()
        self._cluster_free_us = 0
        for node, spec in enumerate(scenario.nodes):
            if spec.gpus:
                devices = (GpuDevice(f"{spec.name}/{number}", spec.gpu_model) for number in range(spec.gpus))
                self.rows[node].gpus = GpuInventory(kind=spec.gpu_model, devices=tuple(devices))
            self.publish(node, spec.metrics(Amounts(), 0.0, 0), 0)

    def admit(self, charge: Allocation, gpus: GpuRequest, *, waived: bool) -> Admitted | Refused | Busy:
        """Charge a node and set `charge.gpus`. The caller commits when the row's lock ends."""
        row = self.rows[charge.node]
        if row.locked_until_us > charge.placed_at_us:
            return Busy(charge.node)
        if exceeded := self.guard(row, charge.amounts, waived=waived):
            return Refused(charge.node, Stage.NODE, exceeded)
        uuids = choose(row.gpus, gpus) if gpus.count else ()
        if uuids is None:
            return Refused(charge.node, Stage.GPU)
        charge.gpus = uuids
        row.bind(uuids, str(charge.index))
        row.charges[charge.index] = charge
        row.used += charge.amounts
        row.pending += charge.amounts
        row.sleepy_memory_mb += charge.amounts.memory_mb if charge.sleepy else 0
        demand = capacity.demand_at_admission(charge.amounts.cpus, self.config.scheduler_demand_per_vcpu)
        row.demand_milli += capacity.to_milli(demand)
        self._cluster_free_us = max(charge.placed_at_us + ADMIT_LOCK_US, self._cluster_free_us + CLUSTER_LOCK_US)
        row.locked_until_us = self._cluster_free_us
        return Admitted(charge.node)

    def guard(self, row: MemoryRow, amounts: Amounts, *, waived: bool) -> tuple[DimensionFigure, ...]:
        """Return the dimensions that refuse a charge. `waived` skips the demand clause."""
        limits = row.limits.as_dict()
        used = row.used.as_dict()
        requested = amounts.as_dict()
        figures = [
            DimensionFigure.of(key, limit=limits[key], used=used[key], requested=requested[key]) for key in DIMENSIONS
        ]
        target = 0 if waived else capacity.to_milli(self.config.scheduler_target_load)
        if target > 0 and capacity.over_demand_target(row.load_milli, row.demand_milli, target, row.threads):
            load = (row.load_milli + row.demand_milli) / 1000
            limit = target * row.threads / 1000
            figures.append(DimensionFigure("demand", limit, load, 0.0, exceeded=True, shortfall=load - limit))
        return tuple(figure for figure in figures if figure.exceeded)

    def commit(self, node: int) -> None:
        row = self.rows[node]
        unmeasured = (Decimal(row.demand_milli) / 1000, row.pending.memory_mb, row.pending.disk_gb)
        row.committed = NodeRecord(
            name=row.spec.name,
            node_id=node + 1,
            sample_at_us=row.sample_at_us,
            arch="amd64",
            backend="simulated",
            sleepy_pool=row.spec.sleepy_pool,
            max_instances=row.spec.max_instances,
            metrics=row.metrics,
            capacity=CapacityRow(row.limits, row.used, *unmeasured, row.sleepy_memory_mb),
            gpu=row.gpus,
        )
        # In the column order of `CounterRow`.
        amounts = (*row.limits.as_dict().values(), *row.used.as_dict().values())
        status = (Decimal(row.load_milli) / 1000, row.threads, "active", "enabled", row.sample_at_us, True)
        row.counters = (node + 1, *amounts, *unmeasured, *status, row.sleepy_memory_mb)
        self.commit_log.append(node)

    def release(self, charge: Allocation, now_us: int) -> None:
        row = self.rows[charge.node]
        del row.charges[charge.index]
        row.used -= charge.amounts
        if capacity.missed_by_sample(charge.booted_at_us, row.sample_at_us):
            row.pending -= charge.amounts
        row.sleepy_memory_mb -= charge.amounts.memory_mb if charge.sleepy else 0
        row.bind(charge.gpus, None)
        row.locked_until_us = now_us + RELEASE_LOCK_US
        self.commit(charge.node)

    def publish(self, node: int, metrics: Mapping[str, Any], now_us: int) -> None:
        row = self.rows[node]
        measured = measured_of(metrics, self.config)
        row.limits = capacity.node_limits(measured, self.config.ratios, row.spec.max_instances).limits
        row.metrics = metrics
        row.sample_at_us = now_us
        row.load_milli = capacity.to_milli(metrics["cpu_load_1"])
        row.threads = metrics["cpu_schedulable"]
        missed = (one.amounts for one in row.charges.values() if capacity.missed_by_sample(one.booted_at_us, now_us))
        row.pending = sum(missed, Amounts())
        row.locked_until_us = now_us + PUBLISH_LOCK_US
        self.commit(node)
        self.sample_log.append(node)

    def decay_demand(self, now_us: int) -> None:
        """Recompute expected demand from the ages of the charges, as the reconciler does."""
        per_vcpu = self.config.scheduler_demand_per_vcpu
        window = self.config.scheduler_demand_decay_seconds
        for node, row in enumerate(self.rows):
            demand = 0
            for charge in row.charges.values():
                if (age := Decimal(now_us - charge.placed_at_us) / SECOND_US) < window:
                    demand += capacity.to_milli(capacity.expected_demand(charge.amounts.cpus, per_vcpu, age, window))
            if demand != row.demand_milli and row.locked_until_us <= now_us:
                row.demand_milli = demand
                self.commit(node)


class StaleView:
    """One worker's view. Its counters expire after `staleness_us`, its samples after `SCHEDULER_CACHE_TIMEOUT`."""

    def __init__(self, ledger: MemoryLedger, staleness_us: int) -> None:
        self._ledger = ledger
        self._staleness_us = staleness_us
        self._commits = len(ledger.commit_log)
        self._samples = len(ledger.sample_log)
        self._counters_at_us = self._samples_at_us = 0
        self._view = ClusterView.from_records([row.committed for row in ledger.rows], ledger.config, 0)

    def decide(self, request: PlacementRequest, seed: int, now_us: int, *, fresh: bool) -> Decision:
        """Run the production engine. `fresh` reads the counters first, whatever their age."""
        ledger = self._ledger
        view = self._view
        if fresh or now_us - self._counters_at_us >= self._staleness_us:
            rows = [ledger.rows[node] for node in sorted(set(ledger.commit_log[self._commits :]))]
            view.update_counters([row.counters for row in rows])
            view.update_gpus({row.committed.node_id: row.committed.gpu for row in rows if row.spec.gpus})
            self._commits = len(ledger.commit_log)
            self._counters_at_us = now_us
        if now_us - self._samples_at_us >= int(ledger.config.scheduler_cache_timeout * SECOND_US):
            sampled = sorted(set(ledger.sample_log[self._samples :]))
            view.update_records([ledger.rows[node].committed for node in sampled])
            self._samples = len(ledger.sample_log)
            self._samples_at_us = now_us
        view.now_us = max(1, self._counters_at_us)
        frame = view.frame
        if uses_mix(request.strategy or ledger.config.placement_strategy):
            frame = frame.with_mix(ledger.mix.seen_by(request, frame, now_us))
        return decide_on(request, frame, seed)
