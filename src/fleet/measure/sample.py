"""Taking one sample. Collectors run independently: one that fails is named in `failed` and adds no metrics."""

import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from math import ceil
from typing import Any

from fleet.measure.facts import LOAD_MINUTES, NO_LOAD, DomainSource, GpuReading, HugePages, Machine, Paths, Reservations
from fleet.measure.gpus import shortened
from fleet.measure.hardware.meter import HardwareMeter
from fleet.measure.memory import memory_fields
from fleet.model.base.units import GIB, MIB
from fleet.model.capacity.capacity import cpu_schedulable, floored_product, foreign_disk_gb
from fleet.model.domains.domain import (
    GUESTS_LISTED_MAX,
    WITHOUT_PAGE_REPORTING,
    Domain,
    DomainState,
    DomainSums,
    sum_domains,
)
from fleet.model.hardware.hardware import HardwareOffer
from fleet.model.nodes.load import GuestLoad
from fleet.model.nodes.sample import HUGE_PAGES_MB, IDLE_PAGES_MB, SPINDLES_BUSY
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.footprints import guests_occupied_mb
from fleet.sysfs.topology import reserved_mb

REASON_CHARACTERS_MAX = 1000

OnStorage = Callable[[Callable[[], Any]], Any]  # makes a call that reads the folder of the instances


@dataclass
class NodeSample:
    measured_monotonic: float  # when measuring began
    metrics: dict[str, Any]
    failed: dict[str, str] = field(default_factory=dict)
    busy: tuple[float, Mapping[str, int]] | None = None  # time and values of the disks' busy counters
    gpus: GpuReading | None = None  # None: unknown, so the stored inventory stays
    domains: Sequence[Domain] = ()
    unwritable: Mapping[str, str] | None = None  # failed write probes by path; None: not probed
    hardware: HardwareOffer | None = None
    hardware_problems: Sequence[str] = ()
    pools: Mapping[str, PoolSample] = field(default_factory=dict)  # without `default`
    offline_networks: Sequence[str] = ()
    guest_loads: Mapping[str, GuestLoad] = field(default_factory=dict)  # of fleet's running guests

    def age_seconds(self, monotonic: float) -> float:
        return max(0.0, monotonic - self.measured_monotonic)

    @contextmanager
    def collector(self, name: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001  # a bug in one collector must not stop the others
            self.failed[name] = f"{type(error).__name__}: {error}"[:REASON_CHARACTERS_MAX]


def measure(
    machine: Machine,
    source: DomainSource,
    *,
    paths: Paths,
    reservations: Reservations,
    is_hypervisor: bool = True,
    uses_huge_pages: bool = True,
    share: Decimal = Decimal(1),
    previous: NodeSample | None = None,
    gpus: Callable[[], GpuReading | None] | None = None,
    on_storage: OnStorage = operator.call,
    hardware: HardwareMeter | None = None,
) -> NodeSample:
    """Measure the node's `share` of the machine. Rates need the `previous` sample."""
    sample = NodeSample(machine.monotonic(), {"is_hypervisor": is_hypervisor})
    metrics = sample.metrics
    if is_hypervisor:
        _measure_guests_and_hardware(sample, source, gpus, hardware, share)
    sums = sum_domains(sample.domains)
    own_disk_mb = sums.own_disk_occupied_mb
    if paths.storage:
        # The disks of the storage's other nodes are charged already; as foreign use they would count twice.
        metrics["storage"] = paths.storage
        own_disk_mb = None
        with sample.collector("storage"):
            own_disk_mb = on_storage(lambda: guests_occupied_mb(paths.instances))

    _measure_cpu(sample, machine, share, reservations.cpu_threads, hardware)
    with sample.collector("memory"):
        memory = machine.memory()
        usable = memory.huge_pages if uses_huge_pages else ()
        pools = [HugePages(size, part_of(free - reserved, share), 0) for size, free, reserved in usable]
        total = part_of(memory.total_bytes, share)
        available = part_of(memory.available_bytes, share, sums.rss_kb * 1024)
        memory = memory._replace(total_bytes=total, available_bytes=available, huge_pages=tuple(pools))
        pages = hardware.source.pages() if hardware else ()
        if pages_mb := part_of(reserved_mb(pages), share):
            metrics[HUGE_PAGES_MB] = pages_mb
            if not usable:
                metrics[IDLE_PAGES_MB] = part_of(sum(pool.size_kb * pool.free for pool in pages) // 1024, share)
        metrics |= memory_fields(memory, reservations)
    with sample.collector("swap"):
        metrics["memory_swap_mb"] = part_of(machine.swap_bytes(), share) // MIB
    with sample.collector("ksm"):
        metrics["memory_ksm_saved_mb"] = part_of(machine.ksm_saved_bytes(), share) // MIB
    _measure_disks(sample, machine, share, paths, reservations.disk_gb, own_disk_mb or 0, on_storage=on_storage)
    with sample.collector("disk_busy"):  # not divided by the share: a busy disk is busy for all nodes on it
        sample.busy = now, counters = machine.monotonic(), machine.disk_busy_ms()
        then, before = previous.busy if previous and previous.busy else sample.busy
        if now > then and counters and counters.keys() == before.keys():
            rates = {disk: (counters[disk] - before[disk]) / (now - then) for disk in counters}
            if min(rates.values()) >= 0:  # otherwise a counter was reset
                metrics["disk_busy_ms_per_second"] = round(sum(rates.values()), 3)
                metrics[SPINDLES_BUSY] = round(sum(rates[disk] for disk in rates if machine.is_spindle(disk)), 3)

    if "domains" in sample.failed:
        # Do not call a failing hypervisor again: each call may last until its timeout.
        sample.failed |= dict.fromkeys(("max_vcpus", "disk_foreign"), "unknown while the domains are unknown")
    elif is_hypervisor:
        _measure_domains(sample, source, sums, own_disk_mb)
    if sample.gpus and sample.gpus.left_out:
        sample.failed["gpu_units"] = shortened(sample.gpus.left_out)
    if sample.gpus and sample.gpus.contradictions is not None:
        metrics["gpu_contradictions"] = len(sample.gpus.contradictions)
    return sample


def part_of(amount: int, share: Decimal, own_use: int = 0) -> int:
    """Return a node's part of an amount. Its guests' use comes out of that part, so no node outgrows its share."""
    return max(0, floored_product(amount + own_use, share) - own_use)


def _measure_guests_and_hardware(
    sample: NodeSample,
    source: DomainSource,
    gpus: Callable[[], GpuReading | None] | None,
    hardware: HardwareMeter | None,
    share: Decimal,
) -> None:
    gpu_addresses = None
    with sample.collector("gpus"):
        sample.gpus = gpus() if gpus else None
        gpu_addresses = sample.gpus.addresses if sample.gpus else frozenset()
    if hardware:
        with sample.collector("hardware"):
            hardware.begin()
    domains = None
    with sample.collector("domains"):
        sample.domains = domains = source.domains()
    if hardware and "hardware" not in sample.failed:
        with sample.collector("hardware"):
            sample.hardware, sample.hardware_problems = hardware.finish(domains, gpu_addresses, share)


def _measure_cpu(
    sample: NodeSample, machine: Machine, share: Decimal, reserved_threads: int, hardware: HardwareMeter | None
) -> None:
    metrics = sample.metrics
    withdrawn = len(hardware.withdrawn) if hardware else 0
    with sample.collector("cpu"):
        counts = machine.cpu_counts()
        metrics["cpu_threads"] = metrics["cpu_max"] = threads = max(1, part_of(counts.threads, share))
        shared = max(1, part_of(counts.threads - withdrawn, share))
        metrics["cpu_schedulable"], metrics["cpu_schedulable_clamped"] = cpu_schedulable(shared, reserved_threads)
        if counts.cores:  # core figures are for display only
            metrics["cpu_cores"] = cores = max(1, part_of(counts.cores, share))
            metrics["cpu_cores_reserved"] = reserved = ceil(reserved_threads / ceil(threads / cores))
            metrics["cpu_cores_schedulable"] = max(1, cores * shared // threads - reserved)
    with sample.collector("hybrid"):
        if share == 1 and (hybrid := machine.hybrid_cpus()):  # a share has no cores of its own
            metrics["cpu_cores_performance"], metrics["cpu_cores_efficiency"] = hybrid
    with sample.collector("load"):
        dedicated_loads = hardware.withdrawn_load() if hardware else NO_LOAD
        for minutes, load, dedicated in zip(LOAD_MINUTES, machine.load(), dedicated_loads, strict=True):
            metrics[f"cpu_load_{minutes}"] = round(max(0.0, load - dedicated) * float(share), 3)


def _measure_disks(
    sample: NodeSample,
    machine: Machine,
    share: Decimal,
    paths: Paths,
    kept_gb: Decimal,
    own_mb: int,
    *,
    on_storage: OnStorage,
) -> None:
    """Add `disk_*` for the instances' file system, and `blobs_*` if the blobs are on another one."""

    def add(prefix: str, total_bytes: int, available_bytes: int, own_bytes: int = 0) -> None:
        sample.metrics[f"{prefix}_total_gb"] = part_of(total_bytes, share) // GIB
        sample.metrics[f"{prefix}_free_gb"] = part_of(available_bytes, share, own_bytes) // GIB
        sample.metrics[f"{prefix}_reservation_gb"] = float(kept_gb) if kept_gb % 1 else int(kept_gb)

    with sample.collector("disk"):
        instances = on_storage(lambda: machine.filesystem(paths.instances))
        add("disk", instances.total_bytes, instances.available_bytes, own_mb * MIB)
        with sample.collector("blobs"):
            blobs = machine.filesystem(paths.blobs)
            sample.metrics["blobs_share_instances_disk"] = blobs.device == instances.device
            if blobs.device != instances.device:
                add("blobs", blobs.total_bytes, blobs.available_bytes)


def _measure_domains(sample: NodeSample, source: DomainSource, sums: DomainSums, own_disk_mb: int | None) -> None:
    with sample.collector("max_vcpus"):
        if (max_vcpus := source.max_vcpus()) is None:
            raise LookupError("the hypervisor does not say how many vCPUs one domain may have")
        sample.metrics["cpu_max_per_instance"] = max_vcpus
    states = [domain.state for domain in sample.domains]
    sample.metrics |= {
        "cpu_total_instance_vcpus": sums.vcpus,
        "cpu_foreign_vcpus": sums.foreign_vcpus,
        "memory_total_instance_actual": sums.memory_mb,
        "memory_foreign_mb": sums.foreign_memory_mb,
        "instances_total": sums.total,
        "instances_active": sums.active,
        **{f"domains_{state}": states.count(state) for state in DomainState},
    }
    overcommitted = [domain for domain in sample.domains if domain.owned and not domain.locks_memory]
    guests = sorted((domain.name, domain.uuid) for domain in overcommitted if domain.free_page_reporting is False)
    if listed := guests[:GUESTS_LISTED_MAX]:
        sample.metrics[WITHOUT_PAGE_REPORTING] = [{"uuid": uuid, "name": name} for name, uuid in listed]
    if own_disk_mb is None or "disk" in sample.failed:
        sample.failed["disk_foreign"] = sample.failed.get("disk", "the size of an instance's disk is unknown")
    else:
        total_gb = sample.metrics["disk_total_gb"]
        free_gb = sample.metrics["disk_free_gb"]
        sample.metrics["disk_foreign_gb"] = foreign_disk_gb(total_gb, free_gb, own_disk_mb // 1024)
