"""Simulated nodes, measured by the same collectors as real ones. Load, memory and disk follow from their domains."""

import time
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from math import ceil

from fleet.measure import facts
from fleet.measure.facts import DomainSource
from fleet.measure.hardware.meter import HardwareMeter
from fleet.measure.hardware.simulated import SimulatedHardware
from fleet.measure.sample import NodeSample, measure
from fleet.measure.simulated_load import share_cpus
from fleet.measure.simulated_node import SimulatedNode
from fleet.model.base.units import GIB, MIB
from fleet.model.disks import gb_by_pool
from fleet.model.domains.domain import Domain, DomainState, sum_domains
from fleet.model.nodes.load import GuestLoad
from fleet.model.storage.storage_pools import PoolSample
from fleet.sysfs.topology import reserved_mb

BUSY_PREFIX = "busy-"  # a simulated guest with such a name wants all its vCPUs


class SimulatedMachine:
    """The `Machine` and `DomainSource` of one sample. Call `domains` first: the other facts use its result."""

    def __init__(self, node: SimulatedNode, source: DomainSource, monotonic: Callable[[], float]) -> None:
        self._node = node
        self._source = source
        self._domains: Sequence[Domain] | None = None
        self.monotonic = monotonic
        self.max_vcpus = source.max_vcpus

    def domains(self) -> Sequence[Domain]:
        self._domains = self._source.domains()
        return self._domains

    def _known(self) -> Sequence[Domain]:
        if self._domains is None:
            raise LookupError("unknown while the domains are unknown")
        return self._domains

    def cpu_counts(self) -> facts.CpuCounts:
        return facts.CpuCounts(self._node.cpu_threads, self._node.cpu_cores)

    def hybrid_cpus(self) -> None:
        return None

    def load(self) -> tuple[float, float, float]:
        sums = sum_domains(self._known())
        vcpus = sums.vcpus + sums.foreign_vcpus
        load = float(self._node.base_load + self._node.load_per_vcpu * vcpus)
        return load, load, load

    def memory(self) -> facts.MemoryFacts:
        sums = sum_domains(self._known())
        used = self._node.base_memory_mb + reserved_mb(self._node.pages()) + sums.memory_mb + sums.foreign_memory_mb
        return facts.MemoryFacts(self._node.memory_mb * MIB, max(0, self._node.memory_mb - used) * MIB)

    def swap_bytes(self) -> int:
        return 0

    def ksm_saved_bytes(self) -> int:
        return 0

    def filesystem(self, path: str) -> facts.FilesystemFacts:
        used = self._node.base_disk_gb + ceil(sum(one.disk_occupied_mb or 0 for one in self._known()) / 1024)
        return facts.FilesystemFacts("", self._node.disk_gb * GIB, max(0, self._node.disk_gb - used) * GIB)

    def is_spindle(self, disk: str) -> bool:
        return True

    def disk_busy_ms(self) -> Mapping[str, int]:
        return {"simulated": int(self._node.disk_busy_ms_per_second * Decimal(str(self.monotonic())))}


class SimulatedFleet:
    def __init__(
        self,
        nodes: Sequence[SimulatedNode],
        domains_of: Callable[[SimulatedNode], DomainSource],
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self.nodes: dict[str, SimulatedNode] = {}
        self._sources: dict[str, DomainSource] = {}
        self._meters: dict[str, HardwareMeter] = {}
        self._domains_of = domains_of
        self._monotonic = monotonic
        self._previous: dict[str, NodeSample] = {}
        self.add(nodes)

    def add(self, nodes: Sequence[SimulatedNode]) -> None:
        for node in nodes:
            if node.name not in self.nodes:
                self._sources[node.name] = self._domains_of(node)
                self._meters[node.name] = HardwareMeter(SimulatedHardware(node), node.dedicated_set, simulated=True)
                self.nodes[node.name] = node

    def sample(self, name: str) -> NodeSample:
        node = self.nodes[name]
        previous = self._previous.get(name)
        machine = SimulatedMachine(node, self._sources[name], self._monotonic)
        reserved = facts.Reservations(node.ram_reservation_gb, node.cpu_reservation_threads, node.disk_reservation_gb)
        sample = measure(
            machine,
            machine,
            paths=facts.Paths("", ""),
            reservations=reserved,
            previous=previous,
            hardware=self._meters[name],
        )
        sample.gpus = node.gpu_inventory.reading
        sample.pools = _pools_of(node, sample.domains)
        if "domains" not in sample.failed:
            _add_load(sample, node)
        self._previous[name] = sample
        return sample


def _add_load(sample: NodeSample, node: SimulatedNode) -> None:
    def demand(domain: Domain) -> float:
        per_vcpu = 1.0 if domain.name.startswith(BUSY_PREFIX) else min(1.0, float(node.load_per_vcpu))
        return domain.vcpus * per_vcpu

    running = [domain for domain in sample.domains if domain.state is DomainState.RUNNING]
    guests = [domain for domain in running if domain.owned]
    base = float(node.base_load) + sum(demand(domain) for domain in running if not domain.owned)
    demands = {guest.uuid: demand(guest) for guest in guests if not guest.hardware.cores}
    load, loads = share_cpus(node.cpu_threads - len(node.dedicated_set), demands, base)
    loads |= {guest.uuid: GuestLoad(demand(guest), 0.0) for guest in guests if guest.hardware.cores}
    sample.metrics |= load.as_metrics()
    sample.guest_loads = {guest.uuid: loads[guest.uuid]._replace(memory_mb=guest.memory_mb) for guest in guests}


def _pools_of(node: SimulatedNode, domains: Sequence[Domain]) -> dict[str, PoolSample]:
    used_gb = gb_by_pool(disk for domain in domains for disk in domain.disks)
    return {
        name: PoolSample(
            storage=pool.storage,
            offline=pool.offline,
            total_gb=pool.size_gb,
            free_gb=max(0, pool.size_gb - used_gb[name]),
            foreign_gb=0,
            reservation_gb=float(node.disk_reservation_gb),
        )
        for name, pool in node.storage_pools.items()
    }
