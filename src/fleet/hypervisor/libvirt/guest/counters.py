"""Reads the counters of the running domains from libvirt."""

import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.nodes.load import GuestCounters

READ_SECONDS: Final = 3.0  # the node's sample waits for it
ALL_DISKS: Final = ""  # libvirt then answers with the sums


def read_counters(link: LibvirtConnection) -> dict[str, GuestCounters]:
    guests = link.read_stats(partial(_read_cpus_and_networks, link), READ_SECONDS)
    deadline = time.monotonic() + READ_SECONDS
    for uuid, counters in guests.items():
        seconds = deadline - time.monotonic()
        if seconds <= 0:
            break
        with suppress(HypervisorError):  # the guest is foreign, has ended or hangs
            read = partial(_with_disks, link, counters)
            guests[uuid] = link.on_domain(uuid, read, seconds, lane=LibvirtLane.GUEST) or counters
    return guests


def _read_cpus_and_networks(link: LibvirtConnection, connection: Any) -> dict[str, GuestCounters]:
    link.host(connection)
    lib = link.libvirt
    groups = lib.VIR_DOMAIN_STATS_CPU_TOTAL | lib.VIR_DOMAIN_STATS_VCPU | lib.VIR_DOMAIN_STATS_INTERFACE
    flags = link.qemu_flags(lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_ACTIVE | lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT)
    return {
        domain.UUIDString(): GuestCounters(
            run=domain.ID(),
            cpu_ns={"process": stats["cpu.time"]} if "cpu.time" in stats else {},
            wait_ns=_by_device(stats, "vcpu.", ".delay"),
            read_bytes={},
            written_bytes={},
            received_bytes=_by_device(stats, "net.", ".rx.bytes"),
            sent_bytes=_by_device(stats, "net.", ".tx.bytes"),
        )
        for domain, stats in link.stats_without_stalled(connection, groups, flags)
    }


def _by_device(stats: Mapping[str, Any], group: str, counter: str) -> dict[str, int]:
    """Interfaces go by name, because an unplug renumbers the others."""
    devices = [key.removesuffix(counter) for key in stats if key.startswith(group) and key.endswith(counter)]
    return {stats.get(f"{device}.name", device): stats[device + counter] for device in devices}


def _with_disks(link: LibvirtConnection, counters: GuestCounters, domain: Any) -> GuestCounters:
    """Do not use the bulk statistics here. They also read the sizes of the disk files, with the domain locked.

    On storage that hangs, every later call on that domain would then block, even a forced stop.
    """
    is_busy = domain.controlInfo()[0] != link.libvirt.VIR_DOMAIN_CONTROL_OK
    if is_busy or domain.ID() != counters.run:
        return counters
    reads, read_bytes, writes, written_bytes, _ = domain.blockStats(ALL_DISKS)
    disks = " ".join(link.definition(domain).disk_sources)  # sums over different disks cannot be compared
    return counters._replace(
        read_bytes={disks: read_bytes}, written_bytes={disks: written_bytes}, disk_operations={disks: reads + writes}
    )
