"""One guest on real QEMU: its definition and its state."""

from __future__ import annotations

from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.domains.domain_spec import DomainSpec

BOOT_SECONDS_MAX = 120
UUID = "8d1c7b1e-0000-4000-8000-000000000001"
ADDRESS = b"eth0 has the address"
# A guest without an image boots nothing and ignores the power button.
EMPTY = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=16, disk_gb=1)


def state(driver: LibvirtHypervisor) -> tuple[DomainState, StopCause | None]:
    [domain] = driver.domains()
    return domain.state, domain.stopped_by
