"""What only a guest's live definition has: disks on the I/O thread, native I/O, network queues (ADR 52), MTUs and VNC.

It also has the one socket of `board.py`. Each start derives these from the guest's size and its host. A migration and
saved memory keep them.
"""

from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.network.mtu import put_mtu
from fleet.hypervisor.libvirt.xml.board import drop_one_socket, put_one_socket
from fleet.hypervisor.libvirt.xml.display import add_vnc, can_take_vnc
from fleet.hypervisor.libvirt.xml.elements import find_or_add, metadata_of, remove
from fleet.hypervisor.libvirt.xml.rate_limits import limits_in, put_limits

QUEUES_MAX: Final = 8  # each has a thread in the host's kernel, and buffers in the guest
_ON_IO_THREAD: Final = "devices/disk/driver[@iothread]"


def is_tunable(domain: ET.Element) -> bool:
    """stored(0.3.0): its guests have no I/O thread, and keep their devices as they are."""
    return domain.find("iothreads") is not None and "adopted" not in metadata_of(domain)


def tuned_xml(stored_xml: str, host: Host, *, native_io: bool) -> str | None:
    """None: the guest starts from its stored definition. What an operator has set there stays."""
    domain = ET.fromstring(stored_xml)  # noqa: S314 - libvirt or fleet wrote it
    put_limits(domain)  # it may have a new device
    gets_vnc = can_take_vnc(domain, host)
    if gets_vnc:
        add_vnc(domain)
    if not is_tunable(domain):
        has_limits = any(limits_in(metadata_of(domain)))
        return ET.tostring(domain, encoding="unicode") if has_limits or gets_vnc else None
    put_one_socket(domain)
    for bus, io_thread in (("virtio", host.has_safe_io_thread), ("sata", False)):  # QEMU's SATA has no I/O thread
        for disk in domain.iterfind(f"devices/disk/target[@bus='{bus}']/.."):
            if disk.find("readonly") is None:
                tune_disk(disk, io_thread=io_thread, native_io=native_io)
    if host.qemu_user is not None:  # an unprivileged libvirtd cannot set the MTU of a tap
        for interface in domain.iterfind("devices/interface"):
            put_mtu(interface)
    [vcpu] = domain.findall("vcpu")
    queues = min(QUEUES_MAX, int(vcpu.get("current") or vcpu.text or 1))
    if queues > 1 and host.qemu_user is not None:  # an unprivileged libvirtd opens only one queue of a tap
        for interface in domain.iterfind("devices/interface/model[@type='virtio']/.."):
            if interface.get("type") in {"bridge", "network"}:
                find_or_add(interface, "driver").attrib.setdefault("queues", str(queues))
    return ET.tostring(domain, encoding="unicode")


def tune_disk(disk: ET.Element, *, io_thread: bool, native_io: bool) -> None:
    driver = find_or_add(disk, "driver").attrib
    if io_thread:
        driver.setdefault("iothread", "1")
    if native_io and driver.get("cache") == "none":
        driver.setdefault("io", "native")


def uses_io_thread(live: ET.Element) -> bool:
    return live.find(_ON_IO_THREAD) is not None


def without_io_thread(xml: str) -> str:
    """The guest cannot see which thread serves its disks, so a migration may change that."""
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    for driver in domain.findall(_ON_IO_THREAD):
        del driver.attrib["iothread"]
    return ET.tostring(domain, encoding="unicode")


def untuned_xml(live_xml: str) -> str:
    """Return the definition to store for a new guest that has only a live one."""
    domain = ET.fromstring(live_xml)  # noqa: S314 - libvirt wrote it
    remove(domain, "devices/interface/mtu", "devices/graphics")
    drop_one_socket(domain)
    for driver in domain.iterfind("devices/*/driver"):
        for name in ("iothread", "io", "queues"):
            driver.attrib.pop(name, None)
    return ET.tostring(domain, encoding="unicode")
