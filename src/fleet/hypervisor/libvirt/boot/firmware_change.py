"""The part of the libvirt driver that gives an existing guest another firmware, or new variables, while it is off.

| step                                          | after a crash of the worker, the next attempt   |
|-----------------------------------------------|-------------------------------------------------|
| replace the variables, if the owner has asked | finds the reset's id in them, and leaves them   |
| copy them to a pool that holds no files       | repeats this                                    |
| define the domain with its new firmware       | likewise                                        |
| boot, and end the request in the ledger       | finds that id too, and only ends the request    |

A guest that changes to BIOS or to plain UEFI keeps its variables.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.boot import firmware, saved_variables
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.hypervisor.libvirt.xml.domain import read_definition
from fleet.hypervisor.libvirt.xml.firmware import firmware_in, has_own_secure_boot, put_firmware
from fleet.model.disks import ROOT
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import refused
from fleet.model.domains.secure_boot import UNCHECKED_KERNEL
from fleet.model.guest_devices import GuestFirmware
from fleet.storage.formats.uefi import first_variables
from fleet.storage.guests import GuestStorage


@dataclass(frozen=True, slots=True, kw_only=True)
class FirmwareChange:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess
    descriptors: Sequence[Path]

    def put(self, spec: DomainSpec) -> bool:
        """False: the guest has memory, so a change must wait for its next start."""

        def has_it(domain: Any) -> bool:
            if self.link.definition(domain).domain.adopted:
                return True
            definition = ET.fromstring(domain.XMLDesc(0))  # noqa: S314 - libvirt wrote it
            return _has_firmware(definition, spec) and not spec.variables_reset

        if self.link.on_domain(spec.uuid, has_it) is not False:  # most starts end here
            return True
        if self.link.on_domain(spec.uuid, _has_memory):
            return False
        self.access.catch_up(spec.uuid)
        return bool(
            self.link.on_domain(spec.uuid, partial(self._change, spec=spec), START_SECONDS, lane=LibvirtLane.GUEST)
        )

    def has_had_reset(self, uuid: str, reset_id: str) -> bool:
        definition = self.link.on_domain(uuid, self.link.definition)
        if definition is None or not definition.nvram:
            return False
        folder = self.storage.variables_folder(uuid, definition.domain.disks)
        return first_variables.has_had_reset(firmware.read_variables(folder) or b"", reset_id)

    def require_keys(self, domain: Any) -> None:
        """Call this before the guest's own system gets a process. Saved memory has booted already."""
        xml = domain.XMLDesc(self.link.libvirt.VIR_DOMAIN_XML_INACTIVE)
        is_secure = has_own_secure_boot(ET.fromstring(xml))  # noqa: S314 - libvirt wrote it
        if not is_secure or domain.hasManagedSaveImage():
            return
        stored = read_definition(xml)
        if not stored.domain.adopted:
            firmware.require_keys(Path(stored.nvram).parent, stored.domain.uuid)

    def _change(self, domain: Any, spec: DomainSpec) -> bool:
        if _has_memory(domain):
            return False
        lib = self.link.libvirt
        xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_SECURE)
        stored = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
        present = firmware_in(stored)
        wanted = firmware.next_firmware(spec, present)
        if wanted is GuestFirmware.SECURE and stored.find("os/kernel") is not None:
            raise refused(UNCHECKED_KERNEL)
        pool = read_definition(xml).domain.pool
        root = self.storage.online(spec.uuid, [pool])[pool]
        self.storage.require_unlocked(spec.uuid, [pool], ROOT)  # a guest that runs elsewhere may use the same file
        if firmware.read_variables(root.folder) is None:
            saved_variables.load(root)
        uefi = firmware.prepare_boot(root.folder, spec, self.link.host(domain.connect()), self.descriptors, present)
        saved_variables.save(root)
        if not _has_firmware(stored, spec):
            put_firmware(stored, uefi)
            domain.connect().defineXML(ET.tostring(stored, encoding="unicode"))
            self.link.changed(spec.uuid)
        return True


def _has_firmware(definition: ET.Element, spec: DomainSpec) -> bool:
    if spec.virtual_hardware.firmware is GuestFirmware.SECURE:
        return has_own_secure_boot(definition)
    present = firmware_in(definition)
    return present is firmware.next_firmware(spec, present)


def _has_memory(domain: Any) -> bool:
    return bool(domain.isActive() or domain.hasManagedSaveImage())
