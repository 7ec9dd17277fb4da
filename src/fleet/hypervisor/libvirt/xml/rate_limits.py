"""A guest's rate limits in domain XML. They follow from the request in its metadata."""

import json
from collections.abc import Mapping
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add, metadata_of, remove
from fleet.model.base.units import MIB
from fleet.model.rate_limits import RateLimits

DISK_GROUP: Final = "fleet"  # its disks share one budget, so that a further disk adds nothing
# By default the inbound queue waits for a timer after each packet, so a busy host stays far below the rate. A burst
# lets it catch up, but only under a peak that is out of reach.
INBOUND_BURST_KIB: Final = 1024
PEAK_ABOVE_AVERAGE: Final = 4_000_000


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


def bandwidths(limits: RateLimits) -> dict[str, dict[str, int]]:
    """Return libvirt's settings by direction. It counts rates in 1000 bytes a second, and 0 is no limit."""
    average = limits.network_rate_mb * MIB // 1000
    inbound = {"average": average}
    if average:
        inbound |= {"peak": average + PEAK_ABOVE_AVERAGE, "burst": INBOUND_BURST_KIB}
    # Outbound keeps its default burst of a second, because a smaller one starves TCP.
    return {"inbound": inbound, "outbound": {"average": average}}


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
        for direction, settings in bandwidths(limits).items():
            ET.SubElement(bandwidth, direction, {name: str(value) for name, value in settings.items()})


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
