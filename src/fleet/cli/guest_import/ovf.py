"""Reads an OVF description, with the extensions of VMware, VirtualBox, oVirt and Xen."""

import re
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Final
from xml.etree.ElementTree import Element

from fleet.cli.guest_import import description, vmx
from fleet.cli.guest_import.description import is_true, whole_number
from fleet.cli.guest_import.ovf_disks import read_disks
from fleet.cli.guest_import.ovf_envelope import Envelope, Item, Resource, sections
from fleet.cli.guest_import.ovf_units import bytes_per
from fleet.cli.guest_import.own_folder import Package
from fleet.cli.guest_import.safe_xml import attribute_of, text_of
from fleet.cli.guest_import.source_guest import BadGuest, GuestCard, SourceFirmware, SourceGuest, System
from fleet.model.base.units import MIB
from fleet.model.input_errors import shown

# CIM's numbers for operating systems, which count only if the description has no name.
_WINDOWS_IDS: Final = frozenset(map(str, (58, 67, *range(69, 78), 103, 105)))
_LINUX_IDS: Final = frozenset(map(str, (36, 79, 80, *range(82, 86), *range(89, 102), *range(106, 110))))
_CARD_MODELS: Final = {"1": "rtl8139", "2": "e1000", "3": "virtio", "pcnet32": "pcnet", "virtio-net": "virtio"}
_OVIRT_FIRMWARE: Final[dict[str, SourceFirmware]] = {"0": "bios", "1": "bios", "2": "uefi", "3": "secure"}
_DEVICES: Final[dict[str, str]] = {
    Resource.FLOPPY_DRIVE: "a floppy drive",
    Resource.SERIAL_PORT: "a serial port; the guest gets one port, for its console",
    Resource.PARALLEL_PORT: "a parallel port",
    Resource.SOUND_CARD: "a sound card",
}
# Devices without a number of CIM that carry nothing of their own, by VMware's subtype or oVirt's type.
_PLUMBING: Final = frozenset(
    {"vmware.vmci", "vmware.vtpm", "balloon", "channel", "controller", "graphics", "rng", "tpm"}
)
_VMWARE_SETTINGS: Final = {
    "cpuHotAddEnabled": "hot-plug of vCPUs",
    "memoryHotAddEnabled": "hot-plug of memory",
    "nestedHVEnabled": "nested virtualization",
    "flags.vvtdEnabled": "a virtual IOMMU",
    "tools.syncTimeWithHost": "setting the clock through VMware Tools",
}
_SECTIONS: Final = {
    "EulaSection": "a licence agreement, which fleet does not show",
    "InstallSection": "a first boot for its installation",
}


def read_ovf(root: Element, package: Package, file_name: str) -> SourceGuest:
    envelope = Envelope.of(root)
    system = envelope.system
    system_name = _system_name(envelope)
    return SourceGuest(
        format="ovf",
        name=text_of(system, "Name") or system.get("id") or PurePosixPath(file_name).stem,
        notes=_notes(envelope),
        cpus=_cpus(envelope),
        memory_mb=_memory_mb(envelope),
        os=description.system_named(system_name) or _numbered_system(envelope),
        firmware=_firmware(envelope),
        has_tpm=_has_tpm(envelope),
        clock=_clock(system),
        serial=envelope.vmware_settings("ExtraConfig").get("serialnumber") or _listed_serial(system),
        arch="aarch64" if re.search(r"^arm|arm64|aarch64", system_name.lower()) else "x86_64",
        disks=tuple(read_disks(envelope, package)),
        cards=tuple(_cards(envelope)),
        dropped=(*_dropped_devices(envelope), *_dropped_settings(envelope)),
    )


def _notes(envelope: Envelope) -> str:
    for section in sections(envelope.system, "AnnotationSection"):
        return text_of(section, "Annotation")
    return envelope.vmware_settings("ExtraConfig").get("annotation") or text_of(envelope.system, "Description")


def _cpus(envelope: Envelope) -> int:
    item = next(iter(envelope.items_of(Resource.CPU)), Item())
    if not item["num_of_sockets"]:
        return whole_number(item["virtualquantity"] or "1", "the number of CPUs")
    cpus = 1
    for factor in ("num_of_sockets", "cpu_per_socket", "threads_per_cpu"):
        cpus *= whole_number(item[factor] or "1", factor)
    return cpus


def _memory_mb(envelope: Envelope) -> int:
    items = envelope.items_of(Resource.MEMORY)
    if not items:
        raise BadGuest("its VirtualHardwareSection has no item for the memory")
    quantity = whole_number(items[0]["virtualquantity"], "the memory")
    return -(-quantity * bytes_per(items[0]["allocationunits"] or "MB") // MIB)


def _system_name(envelope: Envelope) -> str:
    for section in sections(envelope.system, "OperatingSystemSection"):
        return section.get("osType") or text_of(section, "OSType") or text_of(section, "Description")
    return ""


def _numbered_system(envelope: Envelope) -> System | None:
    ids = {section.get("id") for section in sections(envelope.system, "OperatingSystemSection")}
    if ids & _WINDOWS_IDS:
        return "windows"
    return "linux" if ids & _LINUX_IDS else None


def _firmware(envelope: Envelope) -> SourceFirmware | None:
    settings = {**envelope.vmware_settings("ExtraConfig"), **envelope.vmware_settings("Config")}
    xen_settings = " ".join(value.text or "" for value in envelope.virtual_hardware.iter("Value")).lower()
    named = settings.get("firmware") or attribute_of(envelope.system, "Machine/Hardware/Firmware", "type")
    if named.lower().startswith("efi") or "firmware=uefi" in xen_settings:
        switches = (settings.get(key, "") for key in ("bootoptions.efisecurebootenabled", "uefi.secureboot.enabled"))
        return "secure" if any(map(is_true, switches)) or "secureboot=true" in xen_settings else "uefi"
    if named or envelope.system.find("Machine") is not None:
        return "bios"
    return _OVIRT_FIRMWARE.get(text_of(envelope.system, "BiosType"))


def _has_tpm(envelope: Envelope) -> bool:
    if attribute_of(envelope.system, "Machine/Hardware/TrustedPlatformModule", "type") not in {"", "None"}:
        return True
    return any(item["resourcesubtype"].lower() == "vmware.vtpm" or item["type"] == "tpm" for item in envelope.items)


def _clock(system: Element) -> str | None:
    """Only VirtualBox says, and it omits its default."""
    if system.find("Machine") is None:
        return None
    return "utc" if attribute_of(system, "Machine/Hardware/RTC", "localOrUTC").lower() == "utc" else "localtime"


def _listed_serial(system: Element) -> str:
    for entry in system.iterfind("Machine/ExtraData/ExtraDataItem"):
        if entry.get("name", "").endswith("/DmiSystemSerial"):
            return entry.get("value", "").removeprefix("string:")
    return text_of(system, "CustomSerialNumber")


def _cards(envelope: Envelope) -> Iterator[GuestCard]:
    """VirtualBox has the MAC addresses only in its own section, in the same order."""
    items = envelope.items_of(Resource.CARD)
    description.require_few(len(items), "network cards")
    if all(re.fullmatch(r"[0-9]{1,9}", item["addressonparent"]) for item in items):
        items.sort(key=lambda item: int(item["addressonparent"]))
    all_adapters = envelope.system.iterfind("Machine/Hardware/Network/Adapter")
    adapters = [adapter for adapter in all_adapters if is_true(adapter.get("enabled", ""))]
    for index, item in enumerate(items):
        key = f"ethernet{index}"
        adapter = adapters[index] if len(adapters) == len(items) else Element("Adapter")
        preferred, _, _ = item["resourcesubtype"].lower().partition(" ")  # an appliance may list several models
        model = "virtio" if adapter.get("type") == "virtio" else preferred
        address = item["macaddress"] or item["address"] or adapter.get("MACAddress", "")
        yield GuestCard(
            key=key,
            model=_CARD_MODELS.get(model, model),
            mac=description.mac_address(address, f"the address of {key}"),
            network=item["connection"] or "none",
            is_connected=is_true(item["automaticallocation"] or item["linked"] or "true"),
        )


def _dropped_devices(envelope: Envelope) -> Iterator[str]:
    standard = frozenset(Resource)
    for item in envelope.items:
        kind = item["resourcetype"]
        subtype = item["resourcesubtype"] or item["type"]
        name = shown(item["elementname"] or item["caption"] or f"item {item['instanceid']}")[1:-1]
        if kind in _DEVICES:
            yield f"{name}: {_DEVICES[kind]}"
        elif kind in {Resource.CD_DRIVE, Resource.DVD_DRIVE} and item["hostresource"]:
            yield f"{name}: the CD-ROM in it"
        elif kind in {Resource.CPU, Resource.MEMORY} and item["reservation"] not in {"", "0"}:
            yield f"{name}: its reservation"
        elif kind not in standard and subtype.lower() not in _PLUMBING:
            yield f"{name}: a device that fleet lacks"


def _dropped_settings(envelope: Envelope) -> Iterator[str]:
    if envelope.option is not None:
        yield f"DeploymentOptionSection: all options but the default, {shown(envelope.option)}"
    settings = envelope.vmware_settings("Config")
    for key, meaning in _VMWARE_SETTINGS.items():
        if is_true(settings.get(key.lower(), "")):
            yield f"{key}: {meaning}"
    yield from vmx.dropped_settings(envelope.vmware_settings("ExtraConfig"))
    for name, meaning in _SECTIONS.items():
        if next(sections(envelope.system, name), None) is not None:
            yield f"{name}: {meaning}"
    if any(section.find("Property") is not None for section in sections(envelope.system, "ProductSection")):
        yield "ProductSection: the properties from which the appliance configures itself, such as its address"
    if envelope.system.find("Machine/Hardware/SharedFolders/SharedFolder") is not None:
        yield "SharedFolders: folders of the host"
    if _firmware(envelope) in {"uefi", "secure"}:
        yield "nvram: the UEFI variables, which an OVF does not hold in OVMF's format"
