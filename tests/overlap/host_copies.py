"""The calls of a simulated host that copy disks: for forks, snapshots and restores."""

from contextlib import contextmanager
from dataclasses import replace

from fleet.hypervisor.contract import DiskCopyOut
from fleet.hypervisor.simulated.disks import SimulatedDisk
from fleet.model.base.units import GIB
from fleet.model.disks import ROOT
from fleet.model.domains.driver_errors import Fault, HypervisorError, raise_if_cancelled, refused
from fleet.model.operations.progress import never, no_progress
from fleet.storage.incoming_disk import IncomingDisk
from tests.overlap.disks import Disk, first_block, history_in
from tests.overlap.host_disks import HostDisks


class HostCopies(HostDisks):
    """A base of `Host`."""

    def copy_disk(self, source, spec, progress, cancelled):
        self.require_online(*spec.pools)
        if source in self.guests and min(self.guests[source].spec.disk_gb, self.disk_gb(source)) > spec.disk_gb:
            raise refused("the source's disk is larger than the fork has reserved")
        self._mark_creating(spec)
        if self.disk(spec.uuid) is not None:
            return
        if source not in self.guests:
            raise refused("the source's domain is no longer on this node")
        raise_if_cancelled(cancelled)
        self.poll("copying")
        if source not in self.guests:
            raise HypervisorError(Fault.REFUSED, "the copy of the disk ended early", transient=True)
        if not all(self.file(source, disk) for disk in spec.disks):
            raise refused("the source lacks a disk")
        for disk in spec.disks:
            self.put_file(spec.uuid, disk, self.file(source, disk))
        self.pools[spec.pool].folders[spec.uuid].own_disk = self.guests[source].spec.own_disk

    def copy_out(self, uuid, cancelled, *, names=(ROOT,)):
        self.require_online(*(disk.pool for disk in self._existing(uuid).spec.disks if disk.name in names))
        self._require_lock(uuid)
        self.copies.add(uuid)
        copies = {}
        try:
            self.poll("copying")
            raise_if_cancelled(cancelled)
            disks = list(map(self._existing(uuid).disk_named, names))
            if not all(disk and self.file(uuid, disk) for disk in disks):
                raise refused("the guest's disk is missing")
            self.write(uuid, "snapshot")
            for disk in disks:
                file = self.file(uuid, disk)
                copies[disk.name] = SimulatedDisk(self.scratch / f"{next(self.numbers)}.raw", file.size_gb * GIB)
                copies[disk.name].write(0, first_block(file))
        except HypervisorError:
            self.discard_copy(uuid)
            raise
        return self._serving(uuid, DiskCopyOut(disks=copies, variables=None, frozen=False))

    @contextmanager
    def _serving(self, uuid, copy):
        """A killed worker leaves the job behind."""
        try:
            yield copy
        except Exception:
            self.discard_copy(uuid)
            raise
        self.discard_copy(uuid)

    def discard_copy(self, uuid):
        self.copies.discard(uuid)

    def thaw_guests(self):
        self.copies.clear()

    def install_disk(self, spec, source, progress, cancelled, *, replaces=False):
        uuid = spec.uuid
        if not replaces and uuid in self.guests:
            return
        disks = [disk for disk in spec.disks if disk.name in source.disks]
        self.require_online(*(disk.pool for disk in disks))
        files = {}
        for disk in disks:
            # It would report progress and ask for a cancel by the real clock.
            [(_index, block)] = IncomingDisk(source.disks[disk.name], disk, no_progress, never).blocks()
            files[disk.name] = Disk(disk.size_gb, history_in(block)).after(self._entry("install"))
        source.before_swap()
        raise_if_cancelled(cancelled)
        self.poll("copying")
        for disk in disks:
            self._require_unlocked(uuid, disk.pool, disk.name)
        if replaces:
            guest = self._existing(uuid)
            if guest.is_active:
                raise refused("the guest is running")
            self.before_restore(self, uuid, files[ROOT].history if ROOT in files else self.history(uuid))
            self.stop(uuid, force=True)  # discards its saved memory
            if ROOT in files:
                guest.spec = replace(guest.spec, own_disk=True)
            for disk in disks:
                guest.define(disk)
        elif uuid in self.guests:
            return
        else:
            self._mark_creating(spec)
        for disk in disks:
            self.put_file(uuid, disk, files[disk.name])
        if ROOT in files:
            self.pools[spec.pool].folders[uuid].own_disk = True
