"""The firmware in libvirt's domain XML. `boot/firmware.py` chooses its files."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add, find_or_add, metadata_of, remove
from fleet.model.domains.driver_errors import refused
from fleet.model.guest_devices import GuestFirmware

_SECURE_MARK: Final = "secure_boot"  # in the metadata


@dataclass(frozen=True, slots=True)
class UefiFiles:
    code: Path
    variables: Path
    is_secure: bool = False


def firmware_in(domain: ET.Element) -> GuestFirmware:
    if domain.find("os/loader[@secure='yes']") is not None:
        return GuestFirmware.SECURE
    return GuestFirmware.BIOS if domain.find("os/nvram") is None else GuestFirmware.UEFI


def has_own_secure_boot(domain: ET.Element) -> bool:
    """False if an operator has added it with `virsh edit`, perhaps with variables that the worker cannot read."""
    return _SECURE_MARK in metadata_of(domain) and firmware_in(domain) is GuestFirmware.SECURE


def mark_own_firmware(domain: ET.Element) -> None:
    """For a stored definition whose firmware fleet has just written."""
    metadata = metadata_of(domain)
    metadata.pop(_SECURE_MARK, None)
    if firmware_in(domain) is GuestFirmware.SECURE:
        metadata[_SECURE_MARK] = "yes"


def add_uefi(system: ET.Element, uefi: UefiFiles) -> None:
    """`put_smm` must follow."""
    add(system, "loader", text=str(uefi.code), readonly="yes", secure="yes" if uefi.is_secure else "no", type="pflash")
    add(system, "nvram", text=str(uefi.variables))


def put_smm(domain: ET.Element) -> None:
    """Only code in System Management Mode can write to a secure flash. Else a kernel could change the keys."""
    if firmware_in(domain) is GuestFirmware.SECURE:
        find_or_add(find_or_add(domain, "features"), "smm").set("state", "on")


def put_firmware(domain: ET.Element, uefi: UefiFiles | None) -> None:
    """Change a stored definition. None: BIOS."""
    [system] = domain.findall("os")
    _forget_descriptor(system)
    remove(domain, "os/loader", "os/nvram", "features/smm")
    if uefi is not None:
        add_uefi(system, uefi)
    put_smm(domain)
    mark_own_firmware(domain)


def with_code(xml: str, code: str, secure_code: str) -> str:
    """Rewrite a definition for another node, which may have the same kind of firmware at another path."""
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    system = domain.find("os[loader][nvram]")
    if system is None:
        return xml
    is_secure = firmware_in(domain) is GuestFirmware.SECURE
    path = secure_code if is_secure else code
    if not path:
        raise refused(f"the other node has no UEFI firmware {'with' if is_secure else 'without'} Secure Boot")
    _forget_descriptor(system)
    for part in system:
        if part.tag == "loader":
            part.text = path
        elif part.tag == "nvram":
            part.attrib.pop("template", None)
            part.attrib.pop("templateFormat", None)
    return ET.tostring(domain, encoding="unicode")


def _forget_descriptor(system: ET.Element) -> None:
    """A newer libvirt adds what it has learned from this node's descriptors."""
    system.attrib.pop("firmware", None)
    remove(system, "firmware")
