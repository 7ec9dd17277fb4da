"""Lists libvirt's domains with their states and present sizes."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.disks.reader import READER_PREFIX
from fleet.hypervisor.libvirt.domain_states import SAVED, STOP_CAUSES, domain_state, pause_reason
from fleet.hypervisor.libvirt.guest.pause import is_suspended, was_own_pause
from fleet.hypervisor.libvirt.probe import PROBE_PREFIX
from fleet.hypervisor.libvirt.xml.domain import ParsedDomain, read_definition
from fleet.model.domains.domain import Domain, DomainState, StopCause
from fleet.model.domains.driver_errors import HypervisorError

SIZES_SECONDS: Final = 5.0

_Listed = list[tuple[Domain, tuple[str, ...]]]


def read_domains(link: LibvirtConnection, *, needs_pins: bool) -> _Listed:
    """Return each domain with its disks. `needs_pins`: `allowed_cpus` must be current also for stopped ones."""
    sizes = {}
    with suppress(HypervisorError):  # if a QEMU hangs, only the guests' resident memory is unknown
        sizes = link.read_stats(partial(_read_sizes, link), SIZES_SECONDS)
    return link.call(partial(_list, link, sizes=sizes, needs_pins=needs_pins))


def _read_sizes(link: LibvirtConnection, connection: Any) -> dict[int, dict[str, int]]:
    """Return them by the domain's id, which each start changes."""
    lib = link.libvirt
    link.host(connection)
    flags = lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_ACTIVE | link.qemu_flags(lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT)
    listed = link.stats_without_stalled(connection, lib.VIR_DOMAIN_STATS_BALLOON | lib.VIR_DOMAIN_STATS_VCPU, flags)
    return {domain.ID(): stats for domain, stats in listed if domain.ID() > 0}


def _list(link: LibvirtConnection, connection: Any, *, sizes: dict[int, dict[str, int]], needs_pins: bool) -> _Listed:
    """No call here asks a QEMU."""
    lib = link.libvirt
    link.host(connection)
    found = []
    for domain, stats in connection.getAllDomainStats(lib.VIR_DOMAIN_STATS_STATE, 0):
        stats.update(sizes.get(domain.ID(), {}))
        if domain.name().startswith((READER_PREFIX, PROBE_PREFIX)):
            continue
        try:
            definition = link.definition(domain)
            if needs_pins and stats["state.state"] == lib.VIR_DOMAIN_SHUTOFF:
                definition = read_definition(domain.XMLDesc(0))  # `virsh vcpupin --config` sends no event
            if is_suspended(lib, stats["state.state"], stats["state.reason"]) and was_own_pause(link, domain):
                stats["state.state"] = lib.VIR_DOMAIN_RUNNING
            found.append((_describe(domain, definition, stats), definition.disk_sources))
        except lib.libvirtError as error:
            if error.get_error_code() != lib.VIR_ERR_NO_DOMAIN:  # removed since the list was made
                raise
    return found


def _describe(domain: Any, definition: ParsedDomain, stats: dict[str, int]) -> Domain:
    reason = stats["state.reason"]
    state = domain_state(stats["state.state"], reason)
    memory_kb = stats.get("balloon.current")
    cpus = stats.get("vcpu.current")
    if memory_kb is None or cpus is None:
        _, _, memory_kb, cpus, _ = domain.info()
    cause = STOP_CAUSES.get(reason)
    # libvirt forgets the reason when it restarts, so only the file tells that a guest sleeps.
    is_sleepy = definition.domain.is_sleepy
    if state is DomainState.SHUT_OFF and (is_sleepy or reason == SAVED) and domain.hasManagedSaveImage():
        cause = StopCause.SAVED
    return replace(
        definition.domain,
        state=state,
        vcpus=min(cpus, definition.next_cpus or cpus),
        memory_mb=definition.domain.memory_mb if definition.domain.locks_memory else memory_kb // 1024,
        rss_kb=stats.get("balloon.rss"),
        stopped_by=cause if state is DomainState.SHUT_OFF else None,
        is_defined=bool(domain.isPersistent()) if state is DomainState.PAUSED else None,
        paused_by=pause_reason(stats["state.state"], reason),
        hypervisor_name=domain.name(),
    )
