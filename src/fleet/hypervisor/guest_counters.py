"""Reads the counters of the running domains from libvirt's bulk statistics."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from fleet.hypervisor.connection import Lane, LibvirtConnection
from fleet.hypervisor.contract import HypervisorError
from fleet.model.load import GuestCounters

READ_SECONDS: Final = 3.0  # the node's sample waits for it

Stats = Mapping[str, Any]


def read_counters(link: LibvirtConnection) -> dict[str, GuestCounters]:
    lib = link.libvirt
    groups = lib.VIR_DOMAIN_STATS_CPU_TOTAL | lib.VIR_DOMAIN_STATS_VCPU | lib.VIR_DOMAIN_STATS_INTERFACE
    running = link.call(partial(_read_stats, link, groups), READ_SECONDS)
    disks: Mapping[tuple[str, int], Stats] = {}
    # This call can hang with a pool. The lane admits one at a time under a name, so they do not pile up in libvirtd.
    with suppress(HypervisorError):
        read_disks = partial(_read_stats, link, lib.VIR_DOMAIN_STATS_BLOCK)
        disks = link.call(read_disks, READ_SECONDS, lane=Lane.GUEST, uuid="disk counters")
    return {uuid: _counters(run, {**stats, **disks.get((uuid, run), {})}) for (uuid, run), stats in running.items()}


def _read_stats(link: LibvirtConnection, groups: int, connection: Any) -> dict[tuple[str, int], Stats]:
    link.host(connection)
    lib = link.libvirt
    flags = link.qemu_flags(lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_ACTIVE | lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT)
    return {(domain.UUIDString(), domain.ID()): stats for domain, stats in connection.getAllDomainStats(groups, flags)}


def _counters(run: int, stats: Stats) -> GuestCounters:
    return GuestCounters(
        run=run,
        cpu_ns={"process": stats["cpu.time"]} if "cpu.time" in stats else {},
        wait_ns=_by_device(stats, "vcpu.", ".delay"),
        read_bytes=_by_device(stats, "block.", ".rd.bytes"),
        written_bytes=_by_device(stats, "block.", ".wr.bytes"),
        received_bytes=_by_device(stats, "net.", ".rx.bytes"),
        sent_bytes=_by_device(stats, "net.", ".tx.bytes"),
    )


def _by_device(stats: Stats, group: str, counter: str) -> dict[str, int]:
    """Disks and interfaces go by name, because an unplug renumbers the others."""
    devices = [key.removesuffix(counter) for key in stats if key.startswith(group) and key.endswith(counter)]
    return {stats.get(f"{device}.name", device): stats[device + counter] for device in devices}
