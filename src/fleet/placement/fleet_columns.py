"""An immutable view of the fleet as columns, indexed by node.

Because a frame never changes, a decision can compute its reasons later, and threads can share one frame.
Derived columns are computed on first use.
"""

from __future__ import annotations

import copy
import operator
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from functools import cached_property, reduce
from typing import Any, Final, Generic, TypeVar

import numpy as np

from fleet.model.base.arch import effective_arch
from fleet.model.capacity import capacity
from fleet.model.capacity.capacity import ledger_headroom, measured_headroom, to_milli
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Need
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.hardware import PAGE_SIZES_MB, page_size_of, pages_name
from fleet.model.nodes import pressure
from fleet.model.nodes.node import NodeRecord, Offer
from fleet.model.nodes.sample import offline_networks, storage_problem
from fleet.model.storage import storage_pools
from fleet.placement import columns
from fleet.placement.columns import (
    ACTIVE,
    CORDONED,
    ENABLED,
    LEDGER_AT,
    SAMPLE_AT,
    UNKNOWN,
    UNLIMITED,
    Indexes,
    Ints,
    LocalCharge,
    Mask,
    shown,
)
from fleet.placement.gpus import GpuTable
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.mix import Mix
from fleet.placement.seeded_random import name_hash
from fleet.placement.supplies import SupplyTable

T = TypeVar("T")
NO_VALUE: Final = -1
CODED_COLUMNS_MAX: Final = 256  # requests choose the label keys, so their cache needs a bound


@dataclass(frozen=True, slots=True)
class NodeAttributes:
    """What the operator declared for a node. `offer` is None until its worker reports."""

    labels: Mapping[str, str] = field(default_factory=dict)
    region: str = ""
    arch: str = ""
    backend: str = ""
    sleepy_pool: bool = False
    offer: Offer | None = None
    storage: str = ""
    storage_problem: str | None = None  # why its storage is offline, by its last sample
    offline_pools: tuple[tuple[str, str], ...] = ()  # likewise: further pools, each with the cause
    pressed_for: tuple[str, ...] = ()  # the causes of its pressure
    held_for: tuple[str, ...] = ()
    nearly_full_pools: tuple[str, ...] = ()
    offline_networks: tuple[str, ...] = ()  # those without a carrier, by its last sample

    @classmethod
    def of(cls, node: NodeRecord) -> NodeAttributes:
        pools = storage_pools.pools_in(node.metrics)
        return cls(
            labels=node.labels,
            region=node.region,
            arch=node.arch,
            backend=node.backend,
            sleepy_pool=node.sleepy_pool,
            offer=node.offer,
            storage=node.storage,
            storage_problem=storage_problem(node.metrics),
            offline_pools=tuple(sorted((name, pool.offline) for name, pool in pools.items() if pool.offline)),
            pressed_for=pressure.causes_of(node.metrics),
            held_for=node.held_for,
            nearly_full_pools=tuple(sorted(name for name, pool in pools.items() if pool.is_nearly_full)),
            offline_networks=offline_networks(node.metrics),
        )

    def awaits_worker(self) -> bool:
        return self.backend == "libvirt" and self.offer is None


class Coded(Generic[T]):
    """A dictionary-encoded attribute: `values` maps each value to a code, `codes` has one code per node."""

    def __init__(self, nodes: Iterable[NodeAttributes], read: Callable[[NodeAttributes], T | None]) -> None:
        values: dict[T, int] = {}
        codes = [NO_VALUE if value is None else values.setdefault(value, len(values)) for value in map(read, nodes)]
        self.read = read
        self.values = values
        self.codes = np.array(codes, dtype=np.int32)

    def equal(self, value: T) -> Mask:
        return np.equal(self.codes, self.values.get(value, len(self.values)))

    def where(self, condition: Callable[[T], bool]) -> Mask:
        return np.array([*map(condition, self.values), False])[self.codes]  # NO_VALUE selects the last entry

    def present(self) -> list[T]:
        return list(self.values)

    def has_value(self) -> Mask:
        return self.codes > NO_VALUE

    @cached_property
    def largest_group(self) -> int:
        """The most nodes that share a value."""
        return int(np.bincount(self.codes[self.has_value()]).max(initial=0))

    def groups_of(self, nodes: Indexes) -> Mask:
        """Return the nodes that share a value with one of `nodes`."""
        hit = np.zeros(len(self.values) + 1, dtype=np.bool_)
        hit[self.codes[nodes]] = True
        hit[NO_VALUE] = False
        return hit[self.codes]


class NodeIndex:
    """Names, ledger ids (0 without a ledger) and attributes of the nodes, in column order."""

    def __init__(self, names: Iterable[str], node_ids: Iterable[int], attributes: Iterable[NodeAttributes]) -> None:
        self.names = tuple(names)
        self.node_ids = tuple(node_ids)
        self.attributes = tuple(attributes)
        self.index = {name: at for at, name in enumerate(self.names)}
        self.by_id = {node_id: at for at, node_id in enumerate(self.node_ids) if node_id}
        self.hashes = np.array([name_hash(name) for name in self.names], dtype=np.uint64)
        self._coded: dict[str, Coded[Any]] = {}

    def redeclared(self, fresh: Mapping[int, tuple[int, NodeAttributes]]) -> NodeIndex:
        """Return a copy with new ids and attributes at some indexes, or self if nothing differs."""
        if all(new == (self.node_ids[at], self.attributes[at]) for at, new in fresh.items()):
            return self
        node_ids = list(self.node_ids)
        attributes = list(self.attributes)
        for at, new in fresh.items():
            node_ids[at], attributes[at] = new
        if tuple(node_ids) != self.node_ids:
            return NodeIndex(self.names, node_ids, attributes)
        still_valid = {
            key: coded
            for key, coded in self._coded.copy().items()  # other threads may add entries
            if all(coded.read(attributes[at]) == coded.read(self.attributes[at]) for at in fresh)
        }
        return _copy_with(self, attributes=tuple(attributes), _coded=still_valid)

    def name_of(self, node_id: int | None) -> str | None:
        return self.names[self.by_id[node_id]] if node_id in self.by_id else None

    def _encoded(self, key: str, read: Callable[[NodeAttributes], T | None]) -> Coded[T]:
        if (coded := self._coded.get(key)) is None:
            if len(self._coded) >= CODED_COLUMNS_MAX:
                self._coded.clear()
            coded = Coded(self.attributes, read)
            self._coded[key] = coded
        return coded

    def coded(self, attribute: str) -> Coded[Any]:
        """Return a field of `NodeAttributes` as a column."""
        return self._coded.get(attribute) or self._encoded(attribute, operator.attrgetter(attribute))

    def labelled(self, key: str) -> Coded[str]:
        return self._encoded(f"labels.{key}", lambda node: node.labels.get(key))

    def carrying(self, labels: Mapping[str, str]) -> Mask:
        """Return the nodes that have all of these labels."""
        masks = [self.labelled(key).equal(value) for key, value in labels.items()]
        return reduce(operator.and_, masks) if masks else np.ones(len(self.names), dtype=np.bool_)

    @property
    def sleepy_pool(self) -> Mask:
        return self.coded("sleepy_pool").equal(True)

    @property
    def offers(self) -> Mapping[Offer, int]:
        """The distinct offers that workers have reported, each with its code."""
        return self.coded("offer").values

    @property
    def awaiting_worker(self) -> Mask | None:
        """The libvirt nodes whose worker has never reported; None if there are none."""
        coded = self._encoded("awaiting_worker", NodeAttributes.awaits_worker)
        return coded.equal(True) if True in coded.values else None

    @property
    def storage_offline(self) -> Mask | None:
        """The nodes whose storage is offline; None if there are none."""
        coded = self.coded("storage_problem")
        return coded.has_value() if coded.values else None

    @property
    def pressed(self) -> Mask | None:
        """The nodes under pressure; None if there are none."""
        coded = self.coded("pressed_for")
        return coded.where(bool) if any(coded.values) else None

    @property
    def simulated(self) -> Mask:
        """The simulated nodes without a worker of their own."""
        return self.coded("backend").equal("simulated") & ~self.coded("offer").has_value()

    def running(self, arch: str) -> Mask:
        return self.coded("arch").where(lambda declared: effective_arch(declared) == effective_arch(arch))

    @cached_property
    def name_rank(self) -> Ints:
        """Each node's position in name order, for breaking ties."""
        rank = np.empty(len(self.names), dtype=np.int64)
        rank[sorted(range(len(self.names)), key=self.names.__getitem__)] = np.arange(len(self.names))
        return rank


class SampleColumns:
    """The sample columns with fallbacks for older nodes. Frames share it until a node publishes."""

    def __init__(self, matrix: Ints, config: ClusterConfig) -> None:
        matrix.flags.writeable = False
        self.matrix = matrix
        self.config = config
        self._unknown: dict[str, Mask] = {}

    def column(self, name: str) -> Ints:
        column: Ints = self.matrix[SAMPLE_AT[name]]
        return column

    def shown(self, name: str, at: int) -> float | None:
        return columns.json_value(name, self.column(name)[at])

    def unknown(self, name: str) -> Mask:
        if name not in self._unknown:
            self._unknown[name] = self.column(name) == UNKNOWN
        return self._unknown[name]

    @cached_property
    def schedulable_fallback(self) -> Ints:
        """`cpu_schedulable` for nodes whose sample lacks it: from `cpu_threads`, else from `cpu_max`."""
        threads = np.where(self.column("cpu_threads") > 0, self.column("cpu_threads"), self.column("cpu_max"))
        reserved = self.config.node_cpu_reservation_threads
        return np.where(threads > 0, capacity.offered_threads(threads, reserved), UNKNOWN)

    @property
    def reserved_from_fallback(self) -> Mask:
        """The nodes whose memory reservation comes from configuration."""
        return self.unknown("memory_reserved_mb")

    @cached_property
    def memory_reserved(self) -> Ints:
        """Memory kept for the host, MiB: as published, else from configuration, at most half of the machine."""
        wanted = capacity.floored_product(1024, self.config.node_ram_reservation_gb)
        total = self.column("memory_max")
        fallback = np.where(total == UNKNOWN, wanted, capacity.kept_memory_mb(wanted, total))
        return np.where(self.reserved_from_fallback, fallback, self.column("memory_reserved_mb"))

    @cached_property
    def disk_reserved_milli(self) -> Ints:
        fallback = to_milli(self.config.node_disk_reservation_gb)
        return np.where(self.unknown("disk_reservation_gb"), fallback, self.column("disk_reservation_gb"))

    @cached_property
    def disk_reserved(self) -> Ints:
        """Whole GiB, rounded up. Requests are whole GiB, so comparisons stay exact."""
        return -(-self.disk_reserved_milli // 1000)

    @cached_property
    def blobs_headroom(self) -> Ints:
        """GiB free for images above the reservation; UNLIMITED where they share the instances' file system."""
        published = self.column("blobs_reservation_gb")
        reserved = np.where(published == UNKNOWN, self.disk_reserved_milli, published)
        free = self.column("blobs_free_gb")
        return np.where(free == UNLIMITED, UNLIMITED, free + -reserved // 1000)

    @cached_property
    def blobs_full(self) -> Mask:
        """The nodes whose separate image file system is known to be below its reservation."""
        return (self.blobs_headroom < 0) & ~self.unknown("blobs_free_gb")

    def measured(self, at: int, schedulable: int | None) -> capacity.Measured:
        """Return the figures from which one node's limits are computed."""
        figures = {name: shown(self.matrix[row, at]) for name, row in SAMPLE_AT.items()}
        return capacity.Measured(
            cpu_schedulable=schedulable,
            memory_max=figures["memory_max"],
            memory_reserved_mb=int(self.memory_reserved[at]),
            disk_total_gb=figures["disk_total_gb"],
            disk_reservation_gb=Decimal(int(self.disk_reserved_milli[at])) / 1000,
            cpu_foreign_vcpus=figures["cpu_foreign_vcpus"],
            memory_foreign_mb=figures["memory_foreign_mb"],
            disk_foreign_gb=figures["disk_foreign_gb"],
        )


@dataclass(eq=False, repr=False)
class FleetColumns:
    """Everything that a decision can see. `at` and `with_*` return copies that share the derived columns."""

    nodes: NodeIndex
    ledger: Ints
    sample: SampleColumns
    now_us: int
    instances: InstanceIndex
    gpus: GpuTable = field(default_factory=GpuTable)
    mix: Mix = ()
    supplies: SupplyTable = field(default_factory=SupplyTable)

    def __post_init__(self) -> None:
        self.ledger.flags.writeable = False
        self.config = self.sample.config
        self._lasting: dict[Callable[[FleetColumns], Any], Any] = {}

    @classmethod
    def of(
        cls, nodes: Sequence[NodeRecord], config: ClusterConfig, now_us: int, instances: Iterable[InstanceRecord]
    ) -> FleetColumns:
        names = [node.name for node in nodes]
        node_ids = [node.node_id for node in nodes]
        node_index = NodeIndex(names, node_ids, map(NodeAttributes.of, nodes))
        if len(node_index.index) != len(nodes):
            raise ValueError(f"{len(nodes)} node records hold only {len(node_index.index)} different names")
        ledger, sample = columns.matrices(nodes)
        gpus = GpuTable.of([node.gpu for node in nodes])
        return cls(
            nodes=node_index,
            ledger=ledger,
            sample=SampleColumns(sample, config),
            now_us=now_us,
            instances=InstanceIndex(instances),
            gpus=gpus,
            supplies=SupplyTable.of([node.supplies for node in nodes]),
        )

    def __len__(self) -> int:
        return len(self.nodes.names)

    def mask(self, nodes: int | list[int] | Indexes) -> Mask:
        """Return a mask that is true at the given indexes."""
        mask = np.zeros(len(self), dtype=np.bool_)
        mask[nodes] = True
        return mask

    def at(self, now_us: int) -> FleetColumns:
        return _copy_with(self, now_us=now_us)

    def with_instances(self, instances: InstanceIndex) -> FleetColumns:
        return _copy_with(self, instances=instances)

    def with_gpus(self, gpus: GpuTable) -> FleetColumns:
        return _copy_with(self, gpus=gpus)

    def with_supplies(self, supplies: SupplyTable) -> FleetColumns:
        return _copy_with(self, supplies=supplies)

    def with_mix(self, mix: Mix) -> FleetColumns:
        return _copy_with(self, mix=mix)

    def with_lower_memory_limit(self, at: int, loss_mb: int) -> FleetColumns:
        limit = shown(self.counter("limit_memory_mb")[at])
        if limit is None:
            return self
        ledger = self.ledger.copy()
        ledger[LEDGER_AT["limit_memory_mb"], at] = capacity.lowered_limit_mb(limit, loss_mb)
        return replace(self, ledger=ledger)

    def with_open(self, names: Iterable[str]) -> FleetColumns:
        """Return the fleet in which these nodes are not cordoned."""
        ledger = self.ledger.copy()
        named = [self.nodes.index[name] for name in names if name in self.nodes.index]
        ledger[LEDGER_AT["scheduling"], self.mask(named) & (self.counter("scheduling") == CORDONED)] = ENABLED
        return replace(self, ledger=ledger)

    def after(self, *taken: LocalCharge) -> FleetColumns:
        """Return the fleet with these charges added."""
        ledger = self.ledger.copy()
        for charge in taken:
            charge.add_to(ledger)
        frame = FleetColumns(
            nodes=self.nodes,
            ledger=ledger,
            sample=self.sample,
            now_us=self.now_us,
            instances=self.instances,
            gpus=self.gpus,
            mix=self.mix,
            supplies=self.supplies,
        )
        frame.is_complete = self.is_complete
        frame._lasting = self._lasting
        return frame

    def lasting(self, compute: Callable[[FleetColumns], T]) -> T:
        """Return `compute(self)`, computed once for this frame and those that `after` derives from it.

        `compute` may read only what a charge leaves as it is: the samples, the limits and the configuration.
        """
        if compute not in self._lasting:
            self._lasting[compute] = compute(self)
        result: T = self._lasting[compute]
        return result

    def counter(self, name: str) -> Ints:
        column: Ints = self.ledger[LEDGER_AT[name]]
        return column

    @cached_property
    def is_complete(self) -> bool:
        """Whether no capacity figure is missing on any node, so stages can skip those checks."""
        measured = ("cpu_total_instance_vcpus", "memory_total_instance_actual", "memory_available", "disk_free_gb")
        is_sized = self.ledger[0:3].min(initial=1) > 0 and self.ledger[3:8].min(initial=0) >= 0
        return bool(is_sized) and not any(self.sample.unknown(name).any() for name in measured)

    @cached_property
    def unsized(self) -> Mask:
        """The nodes without a ledger row."""
        return np.equal(self.counter("row_present"), 0)

    @cached_property
    def limits(self) -> Ints:
        """The limits of vCPUs, memory, disk and instances. With `ADMIT_UNSIZED_NODES`, samples fill the gaps."""
        rows: Ints = self.ledger[0:4]
        if not self.config.admit_unsized_nodes or not self.unsized.any():
            return rows
        rows = rows.copy()
        for at in np.flatnonzero(self.unsized):
            rows[:, at] = self.live_limits(int(at))
        return rows

    @cached_property
    def used(self) -> Ints:
        """The committed amounts, in the order of `limits`."""
        rows = self.ledger[4:8]
        return np.where(self.unsized, 0, rows) if self.config.admit_unsized_nodes else rows

    def live_limits(self, at: int) -> list[int]:
        """Compute one node's limits from its sample and its supplies."""
        stock = Stock(self.supplies.of_node(at))
        measured = self.sample.measured(at, shown(self.schedulable[at]))._replace(
            huge_pages_mb=sum(supply.total for supply in stock.supplies if page_size_of(supply)),
            locked_mb=stock.locked_mb,
        )
        max_instances = shown(self.sample.column("max_instances")[at])
        limits = capacity.node_limits(measured, self.config.ratios, max_instances).limits
        return [columns.limit(value) for value in limits.as_dict().values()]

    @cached_property
    def schedulable(self) -> Ints:
        published = self.counter("cpu_schedulable")
        missing = published == UNKNOWN
        return np.where(missing, self.sample.schedulable_fallback, published) if missing.any() else published

    @cached_property
    def schedulable_from_fallback(self) -> Mask:
        mask: Mask = (self.sample.column("cpu_schedulable_published") == 0) & (self.schedulable != UNKNOWN)
        return mask

    @cached_property
    def charged_cpus(self) -> Ints:
        """`capacity.charged` in its fastest form for columns."""
        return np.maximum(self.sample.column("cpu_total_instance_vcpus"), self.used[0, :])

    @cached_property
    def charged_memory(self) -> Ints:
        return np.maximum(self.sample.column("memory_total_instance_actual"), self.used[1, :])

    @cached_property
    def headroom_cpus(self) -> Ints:
        return ledger_headroom(self.limits[0, :], self.charged_cpus)

    @cached_property
    def headroom_memory(self) -> Ints:
        return ledger_headroom(self.limits[1, :], self.charged_memory)

    @cached_property
    def headroom_disk(self) -> Ints:
        return ledger_headroom(self.limits[2, :], self.used[2, :])

    @cached_property
    def headroom_instances(self) -> Ints:
        return ledger_headroom(self.limits[3, :], self.used[3, :])

    @cached_property
    def measured_memory(self) -> Ints:
        """Measured memory headroom, MiB; meaningless where `memory_available` is unknown."""
        available = self.sample.column("memory_available")
        ratio = to_milli(self.config.ram_overcommit_ratio)
        return measured_headroom(available, self.sample.memory_reserved, self.counter("pending_memory_mb"), ratio)

    @cached_property
    def offered_memory(self) -> Ints:
        """Physical MiB outside the reservation and huge pages; meaningless where `memory_max` is unknown."""
        offered = self.sample.column("memory_max") - self.sample.memory_reserved
        if self.supplies.by_node:
            for size_mb in PAGE_SIZES_MB:
                offered -= self.supplies.total(Need(pages_name(size_mb), 0)).sum(axis=0)
        return offered

    @cached_property
    def measured_disk(self) -> Ints:
        """Measured disk headroom, GiB; meaningless where `disk_free_gb` is unknown."""
        available = self.sample.column("disk_free_gb")
        ratio = to_milli(self.config.disk_overcommit_ratio)
        return measured_headroom(available, self.sample.disk_reserved, self.counter("pending_disk_gb"), ratio)

    def inactive(self) -> Mask:
        return np.not_equal(self.counter("state"), ACTIVE)

    def stale(self) -> Mask:
        return self.counter("sample_at_us") <= self.now_us - self.config.node_metrics_max_age_seconds * 1_000_000

    def responding(self) -> Mask:
        responding = ~(self.inactive() | self.stale())
        offline = self.nodes.storage_offline
        return responding if offline is None else responding & ~offline

    def headroom(self, dimension: str) -> Ints:
        """Return the smaller of the ledger headroom and the measured headroom."""
        if dimension == "cpus":
            return self.headroom_cpus
        if dimension == "memory_mb":
            return np.minimum(self.headroom_memory, self.measured_memory)
        if dimension == "disk_gb":
            return np.minimum(self.headroom_disk, self.measured_disk)
        return self.headroom_instances

    def over_demand(self, at: Indexes) -> Mask:
        """Return which of the given nodes are already over their load target."""
        target = to_milli(self.config.scheduler_target_load)
        if target <= 0:
            return np.zeros(len(at), dtype=np.bool_)
        threads, is_known = self.lasting(_threads_with_load)
        load = self.counter("cpu_load_1")
        over: Mask = capacity.over_demand_target(load, self.counter("expected_demand"), target, threads)
        over &= is_known
        return over[at]


def _threads_with_load(frame: FleetColumns) -> tuple[Ints, Mask]:
    """Return the schedulable threads, and the nodes that have published both them and their load."""
    threads = frame.counter("cpu_schedulable")
    return np.maximum(threads, 0), (frame.counter("cpu_load_1") != UNKNOWN) & (threads != UNKNOWN)


def _copy_with(original: T, **attributes: object) -> T:
    clone = copy.copy(original)
    vars(clone).update(attributes)
    return clone
