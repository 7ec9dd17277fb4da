"""Turns the counters of a host and its guests into means over about a minute, however often samples are taken."""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from fleet.measure.hardware.load import busy_part
from fleet.measure.host_counters import HostCounters, read_host_counters
from fleet.model.base.units import MIB
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.nodes.load import CPU_DIGITS, LIMIT_BITS, GuestCounters, GuestLoad, NodeLoad
from fleet.model.rate_limits import RateLimits

if TYPE_CHECKING:  # the worker reads the history, and starts sooner without the meters
    from fleet.measure.sample import NodeSample

WINDOW_SECONDS: Final = 55.0  # a little less than the time between two periodic samples
WINDOW_SECONDS_MIN: Final = 10.0
WINDOW_SECONDS_MAX: Final = 180.0
REACHED_FRACTION: Final = 0.8  # TCP stays below a limit that drops its packets


class _Reading(NamedTuple):
    at: float
    host: HostCounters
    guests: Mapping[str, GuestCounters]


@dataclass
class LoadMeter:
    read_guests: Callable[[], Mapping[str, GuestCounters]]
    read_host: Callable[[], HostCounters] = read_host_counters
    monotonic: Callable[[], float] = time.monotonic
    _readings: list[_Reading] = field(default_factory=list)  # oldest first

    def add_to(self, sample: "NodeSample", withdrawn: Collection[int] = ()) -> None:
        """`withdrawn` are the CPUs on which ordinary guests may not run."""
        running = [domain for domain in sample.domains if domain.owned and domain.state is DomainState.RUNNING]
        now = _Reading(self.monotonic(), self.read_host(), {})
        if running:
            with sample.collector("guest_load"):
                now = now._replace(guests=self.read_guests())
        earlier = [reading for reading in self._readings if now.at - reading.at <= WINDOW_SECONDS_MAX]
        self._readings = [*earlier, now]
        sample.guest_loads = {domain.uuid: _guest_load(domain, earlier, now) for domain in running}
        load = _host_load(_baseline(earlier, now), now, withdrawn)
        if "domains" not in sample.failed:
            ordinary = [sample.guest_loads[domain.uuid] for domain in running if not domain.hardware.cores]
            load = load._replace(
                guests_cpu_use=_total([guest.cpu_use for guest in ordinary]),
                guests_cpu_wait=_total([guest.cpu_wait for guest in ordinary]),
            )
        sample.metrics |= load.as_metrics()


def _baseline(earlier: Sequence[_Reading], now: _Reading) -> _Reading | None:
    """Return the newest reading that gives a whole window, or else the oldest, unless it is too recent for a mean."""
    for reading in reversed(earlier):
        if now.at - reading.at >= WINDOW_SECONDS:
            return reading
    return earlier[0] if earlier and now.at - earlier[0].at >= WINDOW_SECONDS_MIN else None


def _host_load(then: _Reading | None, now: _Reading, withdrawn: Collection[int]) -> NodeLoad:
    cpus = now.host.ticks.keys() - withdrawn
    figures: dict[str, float | None] = {"cpu_capacity": len(cpus) or None, "oom_kills": now.host.oom_kills}
    if then is None:
        return NodeLoad(**figures)
    if cpus and cpus <= then.host.ticks.keys():
        busy = sum(busy_part(then.host.ticks[cpu], now.host.ticks[cpu]) for cpu in cpus)
        figures["cpu_busy"] = round(busy, CPU_DIGITS)
    for name, increase in _increases(then.host.totals, now.host.totals).items():
        figures[name] = round(increase / (now.at - then.at), 3)
    return NodeLoad(**figures)


def _guest_load(domain: Domain, earlier: Sequence[_Reading], now: _Reading) -> GuestLoad:
    uuid = domain.uuid
    memory_mb = domain.rss_kb // 1024 if domain.rss_kb else None
    if domain.hardware.page_size_mb:  # the kernel does not count huge pages as resident
        memory_mb = domain.memory_mb + (memory_mb or 0)
    after = now.guests.get(uuid)
    if after is None:
        return GuestLoad(memory_mb=memory_mb)
    of_this_run = [reading for reading in earlier if uuid in reading.guests and reading.guests[uuid].run == after.run]
    then = _baseline(of_this_run, now)
    if then is None:
        return GuestLoad(memory_mb=memory_mb)
    before = then.guests[uuid]
    seconds = now.at - then.at
    return GuestLoad(
        cpu_use=_threads(_rate(before.cpu_ns, after.cpu_ns, seconds)),
        cpu_wait=_threads(_rate(before.wait_ns, after.wait_ns, seconds)),
        memory_mb=memory_mb,
        disk_read_bytes_per_second=_rate(before.read_bytes, after.read_bytes, seconds),
        disk_write_bytes_per_second=_rate(before.written_bytes, after.written_bytes, seconds),
        network_in_bytes_per_second=_rate(before.received_bytes, after.received_bytes, seconds),
        network_out_bytes_per_second=_rate(before.sent_bytes, after.sent_bytes, seconds),
        reached_bits=_reached_bits(RateLimits.of(domain.request), before, after, seconds),
    )


def _reached_bits(limits: RateLimits, before: GuestCounters, after: GuestCounters, seconds: float) -> int | None:
    if not any(limits):
        return None
    read = _increases(before.read_bytes, after.read_bytes).values()
    written = _increases(before.written_bytes, after.written_bytes).values()
    received = _increases(before.received_bytes, after.received_bytes).values()
    sent = _increases(before.sent_bytes, after.sent_bytes).values()
    used = {
        "disk_iops": sum(_increases(before.disk_operations, after.disk_operations).values()),
        "disk_rate_mb": (sum(read) + sum(written)) / MIB,
        "network_rate_mb": max([*received, *sent], default=0) / MIB,
    }
    allowed = {name: limit * seconds for name, limit in limits._asdict().items() if limit}
    return sum(LIMIT_BITS[name] for name in allowed if used[name] >= REACHED_FRACTION * allowed[name])


def _increases(before: Mapping[str, float], after: Mapping[str, float]) -> dict[str, float]:
    """Leave out a counter that has come, gone or been reset, as with a device that was plugged in between."""
    return {name: count - before[name] for name, count in after.items() if name in before and count >= before[name]}


def _rate(before: Mapping[str, int], after: Mapping[str, int], seconds: float) -> int | None:
    increases = _increases(before, after)
    return round(sum(increases.values()) / seconds) if increases else None


def _threads(ns_per_second: int | None) -> float | None:
    return None if ns_per_second is None else round(ns_per_second / 1e9, CPU_DIGITS)


def _total(figures: Sequence[float | None]) -> float | None:
    """A guest that has just started has no figure yet, and must not hide those of the others."""
    known = [figure for figure in figures if figure is not None]
    return None if figures and not known else round(sum(known), CPU_DIGITS)
