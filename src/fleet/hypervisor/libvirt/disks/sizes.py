"""Reads the real sizes of disks."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.xml.domain import ParsedDomain
from fleet.model.disks import DEFAULT_POOL
from fleet.model.units import GIB
from fleet.storage.guests import GuestStorage
from fleet.storage.pool import GuestVolumes
from fleet.time_limit import TimeLimit


def read_disk_sizes(link: LibvirtConnection, storage: GuestStorage, limit: TimeLimit) -> dict[str, dict[str, int]]:
    """A guest with an offline pool is left out, because libvirt would open all its files."""
    definitions = link.call(link.definitions)
    further = {pool for definition in definitions for pool in definition.domain.pools} - {DEFAULT_POOL}
    offline = {pool for pool in further if not storage.pools.is_online(pool)}
    readable = {known.domain.uuid: known for known in definitions if offline.isdisjoint(known.domain.pools)}
    sizes = link.call(partial(_ask_libvirt, link, definitions=readable))
    for uuid, sizes_gb in sizes.items():
        for disk in readable[uuid].domain.data_disks:
            if disk.name not in sizes_gb:  # it is detached or missing
                volumes = storage.volumes(uuid, disk.pool)
                with suppress(OSError):
                    sizes_gb[disk.name] = limit.run(partial(_stored_gb, volumes, disk.name))
    return {uuid: sizes_gb for uuid, sizes_gb in sizes.items() if sizes_gb}


def whole_gb(size_bytes: int) -> int:
    return -(-size_bytes // GIB)


def _ask_libvirt(
    link: LibvirtConnection, connection: Any, definitions: Mapping[str, ParsedDomain]
) -> dict[str, dict[str, int]]:
    lib = link.libvirt
    domains = [domain for domain in connection.listAllDomains() if domain.UUIDString() in definitions]
    if not domains:
        return {}
    link.host(connection)
    # With NOWAIT, a busy or hanging guest lacks its figures instead of blocking the others.
    flags = link.qemu_flags(lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT)
    sizes = {}
    for domain, stats in connection.domainListGetStats(domains, lib.VIR_DOMAIN_STATS_BLOCK, flags):
        numbers = range(stats.get("block.count", 0))
        by_target = {stats.get(f"block.{number}.name"): stats.get(f"block.{number}.capacity") for number in numbers}
        disks = definitions[domain.UUIDString()].disks
        sizes[domain.UUIDString()] = {
            disk.name: whole_gb(by_target[disk.target]) for disk in disks if by_target.get(disk.target)
        }
    return sizes


def _stored_gb(volumes: GuestVolumes, name: str) -> int:
    return whole_gb(max(map(volumes.size_bytes, volumes.find(name)), default=0))
