"""A guest's rate limits in domain XML. They follow from the request in its metadata."""

import json
from collections.abc import Mapping
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add, metadata_of, remove
from fleet.model.rate_limits import RateLimits
from fleet.model.units import MIB

DISK_GROUP: Final = "fleet"  # its disks share one budget, so that a further disk adds nothing
DIRECTIONS: Final = ("inbound", "outbound")


def limits_in(metadata: Mapping[str, str]) -> RateLimits:
    return RateLimits.of(json.loads(metadata.get("request", "{}")))


def writable_disks(domain: ET.Element) -> dict[str, ET.Element]:
    """Return them by target."""
    return {
        target.attrib["dev"]: disk
        for disk in domain.iterfind("devices/disk[@device='disk']")
        for target in disk.iterfind("target")
        if disk.find("readonly") is None
    }


def disk_totals(limits: RateLimits) -> dict[str, int]:
    return {"total_bytes_sec": limits.disk_rate_mb * MIB, "total_iops_sec": limits.disk_iops}


def network_average(limits: RateLimits) -> int:
    """libvirt counts in 1000 bytes a second."""
    return limits.network_rate_mb * MIB // 1000


def put_limits(domain: ET.Element) -> None:
    """Where the guest has no limit, what an operator has set stays."""
    limits = limits_in(metadata_of(domain))
    for disk in writable_disks(domain).values():
        limit_disk(disk, limits)
    if not limits.network_rate_mb:
        return
    for interface in domain.iterfind("devices/interface"):
        remove(interface, "bandwidth")
        bandwidth = add(interface, "bandwidth")
        for direction in DIRECTIONS:  # with the default burst, because a smaller one starves TCP
            add(bandwidth, direction, average=str(network_average(limits)))


def limit_disk(disk: ET.Element, limits: RateLimits) -> None:
    if limits.on_disks or is_in_group(disk):
        remove(disk, "iotune")
    if limits.on_disks:
        iotune = add(disk, "iotune")
        for name, total in disk_totals(limits).items():
            add(iotune, name, text=str(total))
        add(iotune, "group_name", text=DISK_GROUP)


def is_in_group(disk: ET.Element) -> bool:
    return disk.findtext("iotune/group_name") == DISK_GROUP
