"""Booting a guest from its first drive once. Its next reboot, also one from inside, begins with its disk again.

A boot order in the live definition would last as long as the process, and follow it through migrations. So an installer
would start again after each of its reboots. But QEMU hands the order to the firmware anew at each reset:

| step                                  | after a crash of the worker, the next attempt |
|---------------------------------------|-----------------------------------------------|
| start the guest paused                | goes on from here                             |
| put the drive first, and reset        | likewise                                      |
| put the drive back behind the disk    | likewise                                      |
| resume the guest                      | finds it running                              |

libvirt has no call that changes the order, so this uses QEMU's monitor.
"""

import json
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt import launch
from fleet.hypervisor.libvirt.connection import LibvirtConnection, destroy
from fleet.hypervisor.libvirt.xml.virtual_hardware import cdrom_in, drive_alias, drive_in
from fleet.model.domains.driver_errors import HypervisorError, refused

# libvirt counts the boot order from 1, which is the disk.
BEFORE_DISK: Final = 0
BEHIND_DISK: Final = 2


def is_unfinished(lib: Any, domain: Any) -> bool:
    """For a guest that was off when its start was requested."""
    return tuple(domain.state()) == (lib.VIR_DOMAIN_PAUSED, lib.VIR_DOMAIN_PAUSED_USER)


def boot(link: LibvirtConnection, domain: Any) -> None:
    """Like `launch.boot`. After an error, the guest is off."""
    lib = link.libvirt
    try:
        if not domain.isActive():
            launch.boot(link, domain, paused=True)
        _require_cdrom(domain)
        _set_boot_index(link, domain, BEFORE_DISK)
        domain.reset()
        _set_boot_index(link, domain, BEHIND_DISK)
        domain.resume()
    except (HypervisorError, lib.libvirtError):
        if is_unfinished(lib, domain):
            destroy(lib, domain)
        raise


def _require_cdrom(domain: Any) -> None:
    """Only the live definition shows that libvirt has dropped a missing file."""
    live = ET.fromstring(domain.XMLDesc(0))  # noqa: S314 - libvirt wrote it
    if live.find("os/kernel") is not None:
        raise refused("the guest boots the kernel of its image directly, so it cannot boot from a CD-ROM")
    drive = drive_in(live, 1)
    if drive is None or cdrom_in(drive) is None:
        raise refused("the guest has no CD-ROM in drive 1")


def _set_boot_index(link: LibvirtConnection, domain: Any, index: int) -> None:
    arguments = {"path": f"/machine/peripheral/{drive_alias(1)}", "property": "bootindex", "value": index}
    request = json.dumps({"execute": "qom-set", "arguments": arguments})
    answer = json.loads(link.libvirt_qemu.qemuMonitorCommand(domain, request, 0))
    if "error" in answer:
        raise refused(f"QEMU does not change the guest's boot order: {answer['error']['desc']}")
