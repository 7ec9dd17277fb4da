"""The part of the libvirt driver that gives an existing guest its virtual hardware and its CD-ROMs.

| the guest          | `put_virtual_hardware` | `change_cdrom`                                  |
|--------------------|------------------------|-------------------------------------------------|
| is off             | stored definition      | stored definition                               |
| runs, or is paused | nothing                | its drive, if it has one; the stored definition |
| has saved memory   | nothing                | refused: that memory knows the old CD-ROM       |

A CD-ROM is a file in the image cache, which keeps every file that a definition names.
"""

from dataclasses import dataclass
from functools import partial
from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.disk_rules import asleep
from fleet.hypervisor.images.cache import ImageCache
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks.changes import is_saved
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.hypervisor.libvirt.xml.disk_ports import keep_spare_ports
from fleet.hypervisor.libvirt.xml.guest_devices import has_guest_devices, put_guest_devices
from fleet.hypervisor.libvirt.xml.virtual_hardware import (
    ColdDevices,
    cdrom_in,
    cold_devices_in,
    drive_in,
    put_virtual_hardware,
    set_cdrom,
)
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused


@dataclass(frozen=True, slots=True)
class GuestDrives:
    link: LibvirtConnection
    images: ImageCache

    def put_virtual_hardware(self, spec: DomainSpec) -> bool:
        def has_it(domain: Any) -> bool:
            if self.link.definition(domain).domain.adopted:
                return True
            if not domain.isActive():
                return self._new_definition(domain, spec) is None
            if self.link.definition(domain).has_tpm != spec.virtual_hardware.tpm:
                return False
            wanted = ColdDevices(tablet=spec.virtual_hardware.tablet, drives=spec.virtual_hardware.drives)
            live = _live(domain)
            return cold_devices_in(live) == wanted and has_guest_devices(live, spec.virtual_hardware)

        def put(domain: Any) -> bool:
            if domain.isActive() or domain.hasManagedSaveImage():
                return False
            self._store(domain, spec)
            return True

        if self.link.on_domain(spec.uuid, has_it):  # most starts end here, and need no place in the slow lane
            return True
        if self.link.on_domain(spec.uuid, lambda domain: domain.isActive()):
            return False
        return bool(self.link.on_domain(spec.uuid, put, START_SECONDS, lane=LibvirtLane.JOB))

    def change_cdrom(self, spec: DomainSpec, drive: int) -> bool:
        with self.images.holding(spec.cdrom_in(drive)):
            change = partial(self._change_cdrom, spec=spec, drive=drive)
            has_cdrom = self.link.on_domain(spec.uuid, change, START_SECONDS, lane=LibvirtLane.JOB)
        if has_cdrom is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {spec.uuid}")
        return has_cdrom

    def _change_cdrom(self, domain: Any, spec: DomainSpec, drive: int) -> bool:
        definition = self.link.definition(domain)
        if definition.domain.adopted or definition.is_rescue:
            raise refused(f"{spec.name} is adopted, or runs a rescue system")
        if is_saved(domain):
            raise asleep()
        has_cdrom = not domain.isActive() or self._change_live(domain, spec, drive)
        self._store(domain, spec)
        return has_cdrom

    def _change_live(self, domain: Any, spec: DomainSpec, drive: int) -> bool:
        """False: the guest has no drives."""
        lib = self.link.libvirt
        element = drive_in(_live(domain), drive)
        if element is None:
            return False
        cdrom = spec.cdrom_in(drive)
        path = None if cdrom is None else self.images.disk_path(cdrom)
        # libvirt takes the same file for no change, and would leave open a tray that the guest has ejected.
        is_in_open_tray = cdrom_in(element) == path and element.find("target[@tray='open']") is not None
        flags = lib.VIR_DOMAIN_DEVICE_MODIFY_LIVE | lib.VIR_DOMAIN_DEVICE_MODIFY_FORCE  # a guest can lock its tray
        for step in (None, path) if is_in_open_tray else (path,):
            set_cdrom(element, step, self.link.host(domain.connect()))
            domain.updateDeviceFlags(ET.tostring(element, encoding="unicode"), flags)
        self.link.changed(spec.uuid)
        return True

    def _store(self, domain: Any, spec: DomainSpec) -> None:
        xml = self._new_definition(domain, spec)
        if xml is not None:
            domain.connect().defineXML(xml)
            self.link.changed(spec.uuid)

    def _new_definition(self, domain: Any, spec: DomainSpec) -> str | None:
        """None: the stored one is right."""
        lib = self.link.libvirt
        xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_SECURE)
        stored = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
        before = ET.tostring(stored)
        cdroms = self.images.cdrom_paths(spec.cdroms)
        host = self.link.host(domain.connect())
        put_virtual_hardware(stored, spec.virtual_hardware, cdroms, host)
        if not domain.isActive():  # both definitions of a running guest must have the same targets for its disks
            put_guest_devices(stored, spec.virtual_hardware, host)
        if ET.tostring(stored) == before:
            return None
        [devices] = stored.findall("devices")
        keep_spare_ports(devices)
        return ET.tostring(stored, encoding="unicode")


def _live(domain: Any) -> ET.Element:
    return ET.fromstring(domain.XMLDesc(0))  # noqa: S314 - libvirt wrote it
