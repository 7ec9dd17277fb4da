"""The TPM in libvirt's domain XML."""

from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.elements import add, find_or_add, remove

TPM_MARK: Final = "had_tpm"  # in the metadata: a TPM was made for the guest. It stays when the device goes.
_ALIAS: Final = "ua-fleet-tpm"
_DEVICE: Final = f"devices/tpm/alias[@name='{_ALIAS}']/.."


def has_tpm(domain: ET.Element) -> bool:
    """A TPM that an operator has added with `virsh edit` is not fleet's, until the owner asks for a TPM."""
    return domain.find(_DEVICE) is not None


def put_tpm(domain: ET.Element, *, wanted: bool) -> None:
    if has_tpm(domain) and not wanted:
        remove(domain, _DEVICE)
    if wanted and not has_tpm(domain):
        device = domain.find("devices/tpm/backend[@type='emulator'][@version='2.0']/..")  # of an operator
        if device is None:
            device = _add_device(domain)
        find_or_add(device, "alias").set("name", _ALIAS)
        # Otherwise libvirt deletes the state with a transient domain, and on the source of a migration.
        find_or_add(device, "backend").set("persistent_state", "yes")


def with_tpm(xml: str, *, wanted: bool) -> str:
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    put_tpm(domain, wanted=wanted)
    return ET.tostring(domain, encoding="unicode")


def manufacturing_xml(name: str, uuid: str, host: Host) -> str:
    """Return a domain that has only a TPM. libvirt makes a state for it, and deletes that when the domain ends."""
    domain = ET.Element("domain", type="qemu")
    add(domain, "name", text=name)
    add(domain, "uuid", text=uuid)
    add(domain, "memory", text="16", unit="MiB")
    add(add(domain, "os"), "type", text="hvm", arch=host.arch, machine=host.machine)
    add(domain, "devices")
    _add_device(domain)
    return ET.tostring(domain, encoding="unicode")


def _add_device(domain: ET.Element) -> ET.Element:
    """TIS is the only interface that both x86 and arm64 have."""
    [devices] = domain.findall("devices")
    device = add(devices, "tpm", model="tpm-tis")
    add(device, "backend", type="emulator", version="2.0")
    return device
