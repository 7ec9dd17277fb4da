"""What libvirt's statistics and a definition say of one domain."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from fleet.hypervisor.adoption import disks_beside
from fleet.hypervisor.console_log import cut_log
from fleet.hypervisor.domain_xml import Definition
from fleet.model.domain import Domain, DomainState, StopCause

# The numbers are libvirt's: virDomainState and virDomainShutoffReason. Suspended to memory counts as paused.
STATES: Final = {
    1: DomainState.RUNNING,
    2: DomainState.RUNNING,
    3: DomainState.PAUSED,
    4: DomainState.SHUTTING_DOWN,
    5: DomainState.SHUT_OFF,
    6: DomainState.CRASHED,
    7: DomainState.PAUSED,
}
_STOP_CAUSES: Final = {
    0: StopCause.HOST,
    1: StopCause.GUEST,
    2: StopCause.FORCED,
    3: StopCause.CRASHED,
    8: StopCause.HOST,
}


def described(domain: Any, figures: dict[str, int], definition: Definition, folder: Path) -> Domain:
    """Return the domain as fleet sees it; `folder` is where fleet keeps its files."""
    state = STATES.get(figures["state.state"], DomainState.UNKNOWN)
    memory_kb, cpus = figures.get("balloon.current"), figures.get("vcpu.current")
    if memory_kb is None or cpus is None:
        _, _, memory_kb, cpus, _ = domain.info()
    occupied = None
    if definition.adopted:
        occupied = (
            sum(stat.st_blocks for stat in disks_beside(folder.parent, definition.disks).values()) * 512 // 1024**2
        )
    elif definition.owned:
        cut_log(folder)
        with suppress(OSError):
            occupied = sum(entry.stat().st_blocks for entry in os.scandir(folder)) * 512 // 1024**2
    return Domain(
        uuid=domain.UUIDString(),
        name=definition.name,
        state=state,
        vcpus=cpus,
        memory_mb=memory_kb // 1024,
        disk_gb=definition.disk_gb,
        owned=definition.owned,
        disk_occupied_mb=occupied,
        gpu_uuids=definition.gpu_uuids,
        rss_kb=figures.get("balloon.rss"),
        free_page_reporting=definition.free_page_reporting,
        stopped_by=_STOP_CAUSES.get(figures["state.reason"]) if state is DomainState.SHUT_OFF else None,
        adopted=definition.adopted,
        hypervisor_name=domain.name(),
        # The guest may take back what its balloon holds, so it is charged with all of its memory.
        request={**definition.request, "memory_mb": definition.memory_mb},
        image_sha256=definition.image_sha256,
        pci_addresses=definition.pci_addresses,
    )
