"""The part of the libvirt driver that adds, grows and removes disks."""

import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from fleet.hypervisor.disk_rules import disk_in_use, require_data_disk
from fleet.hypervisor.libvirt.connection import CANCEL_POLL_SECONDS, LibvirtConnection
from fleet.hypervisor.libvirt.disks import changes as disk_changes
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.hardware.confinement import Confinement
from fleet.model.disks import ROOT, Disk, pools_with_files
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors, raise_if_cancelled
from fleet.model.operations.progress import Cancelled, never
from fleet.storage.guests import GuestStorage
from fleet.storage.listings import shared_listings

RELEASE_SECONDS: Final = 60.0
# A booting guest misses the request. But on a native PCIe port, a second one within 5 s withdraws the first.
ASK_AGAIN_SECONDS: Final = 20.0


@dataclass(kw_only=True, eq=False)
class DataDisks:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess
    confinement: Confinement

    def add_disk(self, uuid: str, disk: Disk) -> bool:
        volumes = self.storage.online(uuid, [disk.pool])[disk.pool]

        def add(domain: Any) -> bool:
            host = self.link.host(domain.connect())
            label = partial(self.access.keep_owners, uuid=uuid, pools=[disk.pool], host=host)
            disk_changes.define(self.link.libvirt, domain, disk, volumes, label)
            return disk.name not in disk_changes.attach(self.link.libvirt, domain, self.storage)

        is_attached = self.access.change(uuid, add)
        if is_attached is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return is_attached

    def grow_disk(self, uuid: str, name: str, size_gb: int) -> None:
        shared = self.confinement.read_shared_cpus()
        grow = partial(
            disk_changes.grow, self.link.libvirt, name=name, size_gb=size_gb, shared=shared, storage=self.storage
        )
        if self.access.change(uuid, grow) is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")

    def release_disk(self, uuid: str, name: str, cancelled: Cancelled = never) -> None:
        require_data_disk(name)
        ask_at = time.monotonic()
        deadline = ask_at + RELEASE_SECONDS
        objection = None
        while self.link.on_domain(uuid, partial(disk_changes.is_attached, name=name)):
            seen = self.link.events[uuid]
            raise_if_cancelled(cancelled)
            if time.monotonic() >= deadline:
                cause = f"it did not react within {RELEASE_SECONDS:g} s; unmount the disk there, or stop the guest"
                raise disk_in_use(name, cause if objection is None else f"{cause} (libvirt: {objection})")
            if time.monotonic() >= ask_at:
                objection = self.access.change(uuid, partial(disk_changes.ask_to_release, self.link.libvirt, name=name))
                ask_at = time.monotonic() + ASK_AGAIN_SECONDS
            self.link.wait_for_event(uuid, seen, CANCEL_POLL_SECONDS)

    def delete_disk(self, uuid: str, disk: Disk) -> None:
        require_data_disk(disk.name)
        volumes = self.storage.online(uuid, [disk.pool])[disk.pool]
        self.access.finish_restore(uuid, [disk.pool])
        self.access.change(uuid, partial(disk_changes.undefine, self.link.libvirt, name=disk.name))
        self.storage.require_unlocked(uuid, [disk.pool], disk.name)
        with file_errors(f"disk {disk.name} cannot be removed", transient=True):
            volumes.delete(disk.name)
            volumes.release()

    def attach_disks(self, uuid: str) -> tuple[str, ...]:
        return self.access.change(uuid, partial(disk_changes.attach, self.link.libvirt, storage=self.storage)) or ()

    def surviving_disks(self, uuid: str, disks: Sequence[Disk]) -> Collection[str]:
        pools = pools_with_files(disks)
        self.access.finish_restore(uuid, pools)
        volumes = self.storage.online(uuid, pools)
        with file_errors("the guest's folder cannot be used", transient=True), shared_listings(anew=True):
            return {disk.name for disk in disks if volumes[disk.pool].find(disk.name)}

    def stored_data_disks(self, uuid: str, pools: Collection[str]) -> Sequence[Disk]:
        disks = []
        with file_errors("the guest's folder cannot be used", transient=True):
            for pool, volumes in self.storage.online(uuid, pools).items():
                disks += [Disk(name=name, size_gb=0, pool=pool) for name in sorted(volumes.names() - {ROOT})]
        return disks
