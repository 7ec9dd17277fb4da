"""The steps that every part of the driver takes before it uses a guest's disks."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar
from xml.etree import ElementTree as ET

from fleet.hypervisor.disk_rules import lacks_file
from fleet.hypervisor.libvirt.boot import moved_variables, saved_variables
from fleet.hypervisor.libvirt.boot.guest_tpm import GuestTpm
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks import owners
from fleet.hypervisor.libvirt.disks.opening import prepare_opening
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.hypervisor.libvirt.xml.domain import read_definition
from fleet.hypervisor.libvirt.xml.elements import add
from fleet.model.domains.driver_errors import StorageOffline, unfit_request
from fleet.storage.files import is_present
from fleet.storage.guests import GuestStorage
from fleet.storage.home import VARIABLES
from fleet.storage.listings import shared_listings
from fleet.telemetry import get_logger, logged_errors

T = TypeVar("T")
_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class DiskAccess:
    link: LibvirtConnection
    storage: GuestStorage
    tpm: GuestTpm

    def finish_restore(self, uuid: str, pools: Collection[str] | None = None) -> None:
        """Call this before any use of a guest's disks. `pools` are where to look; None: those of its domain."""
        if pools is None:
            definition = self.link.on_domain(uuid, self.link.definition)
            if definition is None:
                return
            pools = definition.domain.pools
        swaps = GuestSwaps(self.link, self.storage, uuid)
        for swap in swaps.unfinished(pools):
            swaps.settle(swap, self.tpm.lock(uuid))

    def catch_up(self, uuid: str) -> None:
        """`finish_restore`, for work that also reads the UEFI variables or boots the guest."""
        self.finish_restore(uuid)
        moved_variables.follow_root(self.link, self.storage, uuid)
        definition = self.link.on_domain(uuid, self.link.definition)
        if definition is not None and definition.domain.had_tpm:
            root = self.storage.volumes(uuid, definition.domain.pool)
            if not self.link.on_domain(uuid, lambda domain: domain.isActive()):
                self.tpm.take_newer_copy(uuid, root)
            saved_variables.load_missing(root)
        if definition is not None and definition.nvram:
            root = self.storage.volumes(uuid, definition.domain.pool)
            # libvirt would make a missing file from the template, which would then replace the pool's copy.
            if not root.folder_is_in_pool and not is_present(root.folder / VARIABLES):
                saved_variables.load(root)

    def finish_own_restore(self, uuid: str) -> None:
        """For a clean-up: the guest may have moved to another node by now, whose restore is still under way."""
        swaps = GuestSwaps(self.link, self.storage, uuid)
        with logged_errors(_log, "restore.not_finished", instance_id=uuid), suppress(StorageOffline):
            for swap in filter(swaps.is_own, swaps.unfinished()):
                swaps.settle(swap, self.tpm.lock(uuid))

    def change(self, uuid: str, change: Callable[[Any], T]) -> T | None:
        """None: there is no such domain. The lane keeps out the other calls that rewrite or copy the metadata."""

        def run(domain: Any) -> T:
            guest = self.link.definition(domain).domain
            if guest.adopted:
                raise unfit_request(f"{guest.name} has no disk that fleet created")
            self.prepare(domain)
            return change(domain)

        self.catch_up(uuid)
        try:
            return self.link.on_domain(uuid, run, START_SECONDS, lane=LibvirtLane.JOB)
        finally:
            self.link.changed(uuid)

    def prepare(self, domain: Any) -> None:
        """Call this before QEMU opens or changes the domain's disks."""
        guest = self.link.definition(domain).domain
        for pool, volumes in self.storage.online(guest.uuid, guest.pools).items():
            if self.storage.shares_folder(guest.uuid, pool):
                owners.renew_labels(self.link.libvirt, domain, volumes.folder, self.link.host(domain.connect()))

    @shared_listings()
    def require_files(self, domain: Any, names: Collection[str] | None = None) -> None:
        """Name a missing disk before QEMU fails with its command line. `names` are the disks to open; None: all."""
        if domain.isActive():  # its process may still hold a deleted file, which a copy can save
            return
        stored = read_definition(domain.XMLDesc(self.link.libvirt.VIR_DOMAIN_XML_INACTIVE))
        if stored.domain.adopted:
            return
        uuid = stored.domain.uuid
        disks = [disk for disk in stored.disks if names is None or disk.name in names]
        for disk in disks:
            pool = self.storage.pool_of(uuid, disk.volume) or disk.pool
            volumes = self.storage.online(uuid, [pool])[pool]
            with suppress(OSError):  # QEMU may reach a file that the worker cannot
                if not volumes.exists(disk.volume):
                    raise lacks_file(disk.name, volumes.way_back(disk.name, disk.volume))

    @shared_listings()
    def prepare_all(self, domain: Any) -> None:
        """`prepare`, for a process that opens every disk."""
        self.require_files(domain)
        self.prepare(domain)
        if not domain.isActive():
            prepare_opening(self.link.libvirt, self.storage, domain)

    def keep_owners(self, xml: str, uuid: str, pools: Iterable[str], host: Host) -> str:
        """Adapt a definition to the shared folders among these pools."""
        for pool in pools:
            if self.storage.shares_folder(uuid, pool):
                xml = owners.keep_owners(xml, self.storage.volumes(uuid, pool).folder, host)
        return xml

    def keep_owner_of_mirror(self, target: ET.Element, uuid: str, pool: str, host: Host) -> ET.Element:
        """`keep_owners`, for the target of a block copy into this guest's folder."""
        wrapper = ET.Element("domain")
        add(wrapper, "devices").append(target)
        xml = self.keep_owners(ET.tostring(wrapper, encoding="unicode"), uuid, [pool], host)
        [labelled] = ET.fromstring(xml).findall("devices/disk")  # noqa: S314 - fleet wrote it
        return labelled
