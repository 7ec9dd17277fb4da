"""What guests use and wait for, and how hard their node is pressed. None means that the host cannot give a figure.

Rates are means over about a minute. CPU figures count threads: 1.5 is one and a half seconds in each second.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Self

from fleet.model.nodes.figures import real_or_none, whole_or_none
from fleet.model.nodes.sample import IDLE_PAGES_MB

CPU_DIGITS: Final = 3
# So many of the first figures of a `GuestLoad` and of a `NodeUse` are fractions. The others are whole numbers.
GUEST_FRACTIONS: Final = 2
NODE_FRACTIONS: Final = 7
LIMIT_BITS: Final = {"disk_iops": 1, "disk_rate_mb": 2, "network_rate_mb": 4}


class GuestCounters(NamedTuple):
    """Totals by vCPU, set of disks or interface. A device for which the host has no counter is absent."""

    run: int  # changes when the guest gets a new process, whose counters begin anew
    cpu_ns: Mapping[str, int]
    wait_ns: Mapping[str, int]
    read_bytes: Mapping[str, int]
    written_bytes: Mapping[str, int]
    received_bytes: Mapping[str, int]
    sent_bytes: Mapping[str, int]
    disk_operations: Mapping[str, int] = {}


class GuestLoad(NamedTuple):
    """It is sent and stored as a JSON array, so new figures go to the end."""

    cpu_use: float | None = None
    cpu_wait: float | None = None  # of all its vCPUs in the host's run queues; the guest sees it as steal time
    memory_mb: int | None = None  # resident on the host
    disk_read_bytes_per_second: int | None = None
    disk_write_bytes_per_second: int | None = None
    network_in_bytes_per_second: int | None = None
    network_out_bytes_per_second: int | None = None
    reached_bits: int | None = None  # of `LIMIT_BITS`: the rate limits that it runs at

    @property
    def limits_reached(self) -> list[str]:
        return [name for name, bit in LIMIT_BITS.items() if bit & (self.reached_bits or 0)]


class NodeLoad(NamedTuple):
    """Each field is a metric of the node's sample. CPU figures leave out dedicated cores and their guests."""

    cpu_capacity: float | None = None  # the threads on which its guests may run
    cpu_busy: float | None = None  # how many of them are in use, by guests or anything else
    guests_cpu_use: float | None = None
    guests_cpu_wait: float | None = None
    pressure_cpu: float | None = None  # the kernel's PSI: the fraction of time with a stall, as a mean over busy CPUs
    pressure_memory: float | None = None
    pressure_io: float | None = None
    swap_in_bytes_per_second: float | None = None
    oom_kills: float | None = None  # since the host booted

    @classmethod
    def of(cls, metrics: Mapping[str, Any]) -> Self:
        figures = (real_or_none(metrics.get(name)) for name in cls._fields)
        return cls(*(None if figure is None else float(figure) for figure in figures))

    def as_metrics(self) -> dict[str, float]:
        return {name: figure for name, figure in self._asdict().items() if figure is not None}


class NodeUse(NamedTuple):
    """What a node's history keeps of a sample. It is sent as a JSON array, so new figures go to the end."""

    cpu_capacity: float | None = None
    cpu_busy: float | None = None
    guests_cpu_use: float | None = None
    guests_cpu_wait: float | None = None
    pressure_cpu: float | None = None
    pressure_memory: float | None = None
    pressure_io: float | None = None
    swap_in_bytes_per_second: float | None = None
    memory_mb: int | None = None
    memory_used_mb: int | None = None

    @classmethod
    def of(cls, metrics: Mapping[str, Any]) -> Self:
        figures = NodeLoad.of(metrics)._asdict()
        del figures["oom_kills"]  # a count, of which a mean says nothing
        total_mb = whole_or_none(metrics.get("memory_max")) or None
        available_mb = whole_or_none(metrics.get("memory_available"))
        idle_pages_mb = whole_or_none(metrics.get(IDLE_PAGES_MB)) or 0
        used_mb = None if total_mb is None or available_mb is None else max(0, total_mb - available_mb - idle_pages_mb)
        return cls(**figures, memory_mb=total_mb, memory_used_mb=used_mb)


def reported_figures(reported: list[Any], fractions: int) -> list[Any]:
    """Read an array that a node has sent. What is not a plausible number is unknown."""
    first = [None if whole_or_none(figure) is None else figure for figure in reported[:fractions]]
    return [*first, *map(whole_or_none, reported[fractions:])]
