"""The definition of a guest in libvirt's XML, and what fleet reads from definitions, its own and others'."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import DomainSpec
from fleet.hypervisor.host import Host
from fleet.model.network import NetworkKind, NodeNetwork, mac_address

# What marks a domain as fleet's own. libvirt stores it and shows it to everybody.
NAMESPACE: Final = "urn:fleet:instance"
STATS_SECONDS: Final = 10
_PCI_PARTS: Final = ("domain", "bus", "slot", "function")

INTERFACE_SOURCES: Final = {NetworkKind.BRIDGE: "bridge", NetworkKind.LIBVIRT: "network", NetworkKind.USER: "user"}
"""libvirt's type of an interface, which is also the name of the attribute with its source."""

ET.register_namespace("fleet", NAMESPACE)


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestFiles:
    """The files of a guest. `base` is the image under its disk. Without a kernel it boots from the disk."""

    disk: Path
    base: Path | None = None
    seed: Path
    console: Path
    kernel: Path | None = None
    initrd: Path | None = None
    direct_io: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Definition:
    """What a domain's definition says. `disk_gb` and `gpu_uuids` are known of fleet's own domains alone."""

    name: str
    owned: bool
    cpus: int
    memory_mb: int
    disk_gb: int
    gpu_uuids: tuple[str, ...]
    machine: str
    free_page_reporting: bool
    networks: tuple[tuple[str, str], ...]
    """Type (`bridge`, `network`, `user`) and MAC address of each interface."""
    forwarded_from: str
    """The address from which ports of its first `user` network are forwarded; empty: it has no such network."""
    files: frozenset[Path]
    disks: tuple[str, ...]
    """The writable disks that are not shared: a path, or the name of a volume."""
    pci_addresses: tuple[str, ...]
    adopted: bool
    request: Mapping[str, Any]
    image_sha256: str


def domain_xml(spec: DomainSpec, host: Host, files: GuestFiles, networks: Sequence[NodeNetwork]) -> str:
    """Return the definition of an instance's domain."""
    domain = ET.Element("domain", type=host.domain_type)
    _add(domain, "name", text=spec.uuid)
    _add(domain, "uuid", text=spec.uuid)
    _add(domain, "title", text=spec.name)
    _add(
        _add(domain, "metadata"),
        f"{{{NAMESPACE}}}instance",
        uuid=spec.uuid,
        name=spec.name,
        namespace=spec.namespace,
        disk_gb=str(spec.disk_gb),
        request=json.dumps(spec.request),
        image_sha256=spec.boot.file.sha256 if spec.boot else "",
        gpu_uuids=" ".join(spec.gpu_uuids),
        forwarded_from=next((network.source for network in networks if network.kind == NetworkKind.USER), ""),
    )
    _add(domain, "memory", text=str(spec.memory_mb * 1024), unit="KiB")
    _add(domain, "vcpu", text=str(spec.cpus))
    system = _add(domain, "os")
    kind = _add(system, "type", text="hvm", arch=host.arch)
    if host.machine:
        kind.set("machine", spec.machine or host.machine)
    if files.kernel is not None:
        _add(system, "kernel", text=str(files.kernel))
        if files.initrd is not None:
            _add(system, "initrd", text=str(files.initrd))
        _add(system, "cmdline", text="console=ttyS0 quiet")
    else:
        _add(system, "boot", dev="hd")
    _add(_add(domain, "features"), "acpi")
    if host.machine:
        cpu = _add(domain, "cpu")
        if spec.cpu_model == "host-model":
            cpu.set("mode", spec.cpu_model)
        elif spec.cpu_model in {"host-passthrough", "maximum"}:
            cpu.attrib.update(mode=spec.cpu_model, migratable="on")
        else:
            cpu.attrib.update(mode="custom", match="exact")
            _add(cpu, "model", text=spec.cpu_model, fallback="forbid")
    _add(domain, "on_reboot", text="restart")
    _add(domain, "on_crash", text="destroy")
    _add_devices(_add(domain, "devices"), spec, files, networks)
    return ET.tostring(domain, encoding="unicode")


def _add_devices(devices: ET.Element, spec: DomainSpec, files: GuestFiles, networks: Sequence[NodeNetwork]) -> None:
    disk = _add(devices, "disk", type="file", device="disk")
    driver = _add(disk, "driver", name="qemu", type=files.disk.suffix[1:], discard="unmap")
    if files.direct_io:
        driver.set("cache", "none")
    _add(disk, "source", file=str(files.disk))
    if files.base is not None:
        # Named here, it is known to be in use while the guest is off, and libvirt does not search for it.
        base = _add(disk, "backingStore", type="file")
        _add(base, "format", type=files.base.suffix[1:])
        _add(base, "source", file=str(files.base))
        _add(base, "backingStore")
    _add(disk, "target", dev="vda", bus="virtio")
    # No CD-ROM: Debian's cloud kernel has no driver for its controller.
    disk = _add(devices, "disk", type="file", device="disk")
    _add(disk, "driver", name="qemu", type="raw")
    _add(disk, "source", file=str(files.seed))
    _add(disk, "target", dev="vdb", bus="virtio")
    _add(disk, "readonly")
    for index, network in enumerate(networks):
        source = INTERFACE_SOURCES[network.kind]
        interface = _add(devices, "interface", type=source)
        _add(interface, "mac", address=mac_address(spec.uuid, index))
        if network.kind != NetworkKind.USER:
            _add(interface, "source", **{source: network.source})
        _add(interface, "model", type="virtio")
        _add(interface, "rom", enabled="no")
    for address in spec.gpu_addresses.values():
        domain, bus, slot, function = address.replace(".", ":").split(":")
        device = _add(devices, "hostdev", mode="subsystem", type="pci", managed="yes")
        parts = {"domain": domain, "bus": bus, "slot": slot, "function": function}
        _add(_add(device, "source"), "address", **{name: f"0x{part}" for name, part in parts.items()})
    serial = _add(devices, "serial", type="pty")
    _add(serial, "log", file=str(files.console), append="on")
    channel = _add(devices, "channel", type="unix")
    _add(channel, "target", type="virtio", name="org.qemu.guest_agent.0")
    _add(devices, "controller", type="usb", model="none")
    _add(_add(devices, "rng", model="virtio"), "backend", text="/dev/urandom", model="random")
    balloon = _add(devices, "memballoon", model="virtio", freePageReporting="on")
    _add(balloon, "stats", period=str(STATS_SECONDS))


def read_definition(xml: str) -> Definition:
    """Return what fleet needs of any domain's definition."""
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    own = domain.find(f"metadata/{{{NAMESPACE}}}instance")
    # A copy of a domain takes the metadata along, but not the uuid.
    marks: dict[str, str] = own.attrib if own is not None and own.get("uuid") == domain.findtext("uuid") else {}
    balloon = domain.find("devices/memballoon")
    kind = domain.find("os/type")
    paths = [element.get("file") for element in domain.iterfind("devices/disk//source")]
    paths += [domain.findtext("os/kernel"), domain.findtext("os/initrd")]
    return Definition(
        name=marks.get("name", domain.findtext("name", "")),
        owned=bool(marks),
        cpus=int(domain.findtext("vcpu", "1")),
        memory_mb=int(domain.findtext("memory", "0")) // 1024,  # libvirt always writes KiB
        disk_gb=int(marks.get("disk_gb", 0)),
        gpu_uuids=tuple(marks.get("gpu_uuids", "").split()),
        machine="" if kind is None else kind.get("machine", ""),
        free_page_reporting=balloon is not None and balloon.get("freePageReporting") == "on",
        networks=tuple(
            (interface.get("type", ""), address.get("address", ""))
            for interface in domain.iterfind("devices/interface")
            if (address := interface.find("mac")) is not None
        ),
        forwarded_from=marks.get("forwarded_from", ""),
        files=frozenset(Path(path) for path in paths if path),
        disks=tuple(
            source.get("file") or source.get("dev") or source.get("volume") or source.get("name") or ""
            for disk in domain.iterfind("devices/disk[@device='disk']")
            if (source := disk.find("source")) is not None
            and disk.find("readonly") is None
            and disk.find("shareable") is None
        ),
        pci_addresses=tuple(
            "{:04x}:{:02x}:{:02x}.{:x}".format(*(int(address.get(part, "0"), 16) for part in _PCI_PARTS))
            for address in domain.iterfind("devices/hostdev[@type='pci']/source/address")
        ),
        adopted="adopted" in marks,
        request={**json.loads(marks.get("request", "{}")), "namespace": marks.get("namespace", "")},
        image_sha256=marks.get("image_sha256", ""),
    )


def _add(parent: ET.Element, tag: str, text: str | None = None, **attributes: Any) -> ET.Element:
    element = ET.SubElement(parent, tag, attributes)
    element.text = text
    return element
