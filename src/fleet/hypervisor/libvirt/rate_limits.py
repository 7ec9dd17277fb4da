"""Changing a domain's rate limits. These functions block, so use them only inside `LibvirtConnection.call`."""

from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import metadata_of
from fleet.hypervisor.libvirt.xml.rate_limits import (
    DISK_GROUP,
    bandwidths,
    disk_totals,
    is_in_group,
    limits_in,
    writable_disks,
)
from fleet.model.rate_limits import RateLimits


def change_limits(domain: Any, xml: str, flags: int, limits: RateLimits, *, had_network_rate: bool) -> None:
    """Change the devices that differ in the live or the stored definition. Limits that are an operator's own stay."""
    definition = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    totals = disk_totals(limits)
    for target, disk in writable_disks(definition).items():
        present = {name: int(disk.findtext(f"iotune/{name}", "0")) for name in totals}
        is_outdated = present != totals if is_in_group(disk) else limits.on_disks
        if is_outdated:
            domain.setBlockIoTune(target, _disk_parameters(limits), flags)
    if not limits.network_rate_mb and not had_network_rate:
        return
    wanted = {
        f"{direction}.{name}": value
        for direction, settings in bandwidths(limits).items()
        for name, value in settings.items()
    }
    # The API does not know the interfaces of an adopted guest. One that takes no rate must not hold up its record.
    for mac in definition.iterfind("devices/interface[@type!='user'][@type!='hostdev'][@type!='vhostuser']/mac"):
        if not wanted.items() <= domain.interfaceParameters(mac.attrib["address"], flags).items():
            domain.setInterfaceParameters(mac.attrib["address"], wanted, flags)


def confirm_disks(lib: Any, domain: Any) -> None:
    """Read the limits back from QEMU: if it does not limit a hot-plugged disk, libvirt only logs that."""
    live = ET.fromstring(domain.XMLDesc(0))  # noqa: S314 - libvirt wrote it
    limits = limits_in(metadata_of(live))
    if not limits.on_disks or not domain.isActive():
        return
    wanted = _disk_parameters(limits)
    for target in writable_disks(live):
        if not wanted.items() <= domain.blockIoTune(target, lib.VIR_DOMAIN_AFFECT_LIVE).items():
            domain.setBlockIoTune(target, wanted, lib.VIR_DOMAIN_AFFECT_LIVE)


def _disk_parameters(limits: RateLimits) -> dict[str, int | str]:
    """With zeros and no group, a disk leaves its group."""
    group = {"group_name": DISK_GROUP} if limits.on_disks else {}
    return {**disk_totals(limits), **group}
