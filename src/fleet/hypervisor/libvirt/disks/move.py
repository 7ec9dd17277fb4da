"""The part of the libvirt driver that moves a disk to another pool (ADR 48).

The guest writes to the target only after the source is out of reach, so a start needs to know nothing of a move.

| step                                   | the definition names | if QEMU dies afterwards                             |
|----------------------------------------|----------------------|-----------------------------------------------------|
| 1. QEMU mirrors into a new volume      | the source           | the target is incomplete, even if it had caught up  |
| 2. pause the guest                     | the source           | likewise                                            |
| 3. pivot: QEMU flushes the target      | the source           | both are complete, because the guest cannot write   |
| 4. libvirt stores the new volume       | the target           | likewise                                            |
| 5. set the source aside                | the target           | no definition or evacuation finds the source        |
| 6. mark the target, if it is shared    | the target           | likewise                                            |
| 7. resume the guest                    | the target           | the source is stale                                 |
| 8. `settle` writes the pool's name     | the target           | likewise                                            |
| 9. `confirm` removes the mark          | the target           | likewise; the ledger lists the target               |

libvirt does steps 3 and 4 also if the worker has died. The guest then stays paused until the next worker has done
steps 5 and 6. A disk that no guest has open is mirrored by a reader, and then the worker does step 4. If a power cut
undoes step 4, `settle` repeats it.

If the node dies, other nodes read steps 5 and 6 (`services/recovery/disk_switches.py`), and boot a source that is in
its place. So if a shared pool fails at step 5, the guest resumes only at step 9. If a node has booted the source,
`agent/boot/stale_target.py` takes step 4 back.

The mirroring domain has the key of the attempt in its live metadata. `settle` removes the key, so an attempt that has
stalled cannot pivot afterwards.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import DiskMoveSpec
from fleet.hypervisor.disk_rules import spare_in_use
from fleet.hypervisor.libvirt.boot import moved_variables, saved_variables
from fleet.hypervisor.libvirt.connection import DISK_CALL_SECONDS, LibvirtConnection, LibvirtLane, destroy
from fleet.hypervisor.libvirt.disks import changes
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.disks.changes import disk_named, live_tree, repeat_list, require_awake, stored_tree
from fleet.hypervisor.libvirt.disks.mirrors import CAUGHT_UP, begin_mirror, ended_early, mirror_progress, mirrors_of
from fleet.hypervisor.libvirt.disks.reader import READER_PREFIX, defined_disks, open_disks, start_reader
from fleet.hypervisor.libvirt.guest.pause import end_pause, paused
from fleet.hypervisor.libvirt.hardware.confinement import Confinement
from fleet.hypervisor.libvirt.xml.disks import (
    DefinedDisk,
    disk_element,
    disks_in,
    element_of,
    list_disks,
    listed_disks,
    location_in,
    set_volume,
)
from fleet.hypervisor.libvirt.xml.elements import metadata_of
from fleet.model.base.units import GIB
from fleet.model.disks import ROOT
from fleet.model.domains.driver_errors import (
    Fault,
    HypervisorError,
    StorageOffline,
    file_errors,
    raise_if_cancelled,
    refused,
    unfit_request,
)
from fleet.model.operations.progress import ProgressReport
from fleet.model.storage.disk_move import SwitchSigns
from fleet.storage import switch_signs
from fleet.storage.guests import GuestStorage
from fleet.storage.home import TPM_STATE
from fleet.storage.listings import shared_listings
from fleet.storage.stale_copy import StaleCopy
from fleet.storage.volume import Volume
from fleet.telemetry import get_logger, logged_errors

T = TypeVar("T")

POLL_SECONDS: Final = 0.5
_NAMESPACE: Final = "urn:fleet:disk-move"

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Job:
    key: str
    holder: str  # the uuid of the domain that mirrors: the guest or its reader
    source_pool: str
    copy: DefinedDisk


@dataclass(kw_only=True, eq=False)
class DiskMoves:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess
    confinement: Confinement

    def move(self, spec: DiskMoveSpec, reserved_bytes: int) -> None:
        self.storage.online(spec.uuid, [spec.disk.pool])
        self.access.catch_up(spec.uuid)
        cpus = self.confinement.read_shared_cpus().cpus
        job = self._call(spec.uuid, partial(self._begin, spec=spec, reserved_bytes=reserved_bytes, reader_cpus=cpus))
        try:
            spec.fault("worker_after_mirror_begun")
            self._await_mirror(spec, job)
            spec.before_switch()
            self._call(spec.uuid, partial(self._switch, spec=spec, job=job))
        except Exception:
            with suppress(HypervisorError):  # the next attempt tries again
                self._call(spec.uuid, partial(self._take_back, job=job))
            raise
        finally:
            self.link.changed(spec.uuid)

    def settle(self, uuid: str, name: str) -> str | None:
        self._call(uuid, partial(self._redo_lost_switch, name=name))
        disks = self._settle_guest(uuid)
        disk = next((disk for disk in disks if disk.name == name), None)
        if disk is not None and self.storage.pool_of(uuid, disk.volume) is None:
            raise refused(f"the guest's definition has disk {name} outside the node's pools")
        return None if disk is None else disk.pool

    def confirm(self, uuid: str, name: str, pool: str) -> None:
        def resume(guest: Any) -> None:
            if _note_in(live_tree(guest)) is None:  # otherwise the pause is that of a later move
                end_pause(self.link.libvirt, guest, held=True)

        self._call(uuid, resume)
        self.link.changed(uuid)
        if self.storage.pools.is_shared(pool):
            with suppress(OSError, StorageOffline):  # the next move into this pool removes it first
                self.storage.pools.require_online(pool)
                switch_signs.unmark(self.storage.volumes(uuid, pool), name)

    def signs(self, uuid: str, name: str, pool: str) -> SwitchSigns:
        self.storage.pools.require_online(pool)
        with file_errors(f"pool {pool} cannot be read", transient=True):
            return switch_signs.read(self.storage.volumes(uuid, pool), name)

    def settle_all(self) -> None:
        """For a worker's start. A restored ledger may know nothing of the move that its predecessor has left."""

        def is_unsettled(guest: Any) -> bool:
            live = live_tree(guest)
            return _note_in(live) is not None or bool(self._moved_disks(guest.UUIDString(), live))

        for definition in self.link.call(self.link.definitions):
            uuid = definition.domain.uuid
            if definition.domain.owned and not definition.domain.adopted:
                with logged_errors(_log, "disk_move.not_settled", instance_id=uuid):
                    if self.link.on_domain(uuid, is_unsettled):
                        self._settle_guest(uuid)

    def discard_spare(self, uuid: str, name: str, pool: str, suffix: str | None) -> str | None:
        self.storage.online(uuid, [pool])
        if name == ROOT:
            with suppress(StorageOffline):  # the variables then stay until the next start
                moved_variables.follow_root(self.link, self.storage, uuid)
        return self._call(uuid, partial(self._discard, name=name, pool=pool, suffix=suffix))

    def _call(self, uuid: str, action: Callable[[Any], T], lane: LibvirtLane = LibvirtLane.GUEST) -> T:
        """The guest's lane keeps out its start, and the steps of other attempts."""

        def run(connection: Any) -> T:
            guest = self.link.find(connection, uuid)
            if guest is None:
                raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
            try:
                with file_errors("the disk cannot be moved"):
                    return action(guest)
            except self.link.libvirt.libvirtError as error:  # libvirt has many codes for a QEMU that has just ended
                raise HypervisorError(Fault.REFUSED, f"libvirt: {error}", transient=True) from error

        return self.link.call(run, DISK_CALL_SECONDS, lane=lane, uuid=uuid)

    def _begin(self, guest: Any, spec: DiskMoveSpec, reserved_bytes: int, reader_cpus: str) -> _Job:
        lib = self.link.libvirt
        require_awake(guest)
        self.access.prepare(guest)
        stored = defined_disks(lib, guest, [spec.disk.name])
        self.access.require_files(guest, [spec.disk.name])
        [(holder, [original])] = open_disks(lib, self.storage, guest, stored, _reader_name(spec.uuid), reader_cpus)
        key = uuid4().hex
        note = f'<move key="{key}" target="{original.target}"/>'
        try:
            _write_note(lib, holder, note)
            disk_bytes = changes.size_bytes(self.storage, spec.uuid, holder, original)
            volume = self._create_target(spec, original, disk_bytes, reserved_bytes)
            if original.volume.direct_io and not volume.direct_io:
                holder = self._buffered_reader(guest, holder, original, spec, reader_cpus)
                _write_note(lib, holder, note)
            copy = replace(original, pool=spec.disk.pool, volume=volume)
            # The pivot takes the base and the labels of this element into the definition.
            host = self.link.host(guest.connect())
            element = self.access.keep_owner_of_mirror(disk_element(copy), spec.uuid, copy.pool, host)
            shares_base = volume.base == original.volume.base
            begin_mirror(lib, holder, original.target, element, shares_base=shares_base, is_formatted=True)
        except Exception:
            self._end_mirror(guest)  # a reader would keep the disk locked
            raise
        return _Job(key=key, holder=holder.UUIDString(), source_pool=original.pool, copy=copy)

    def _buffered_reader(self, guest: Any, holder: Any, original: DefinedDisk, spec: DiskMoveSpec, cpus: str) -> Any:
        """libvirt opens a mirror in the cache mode of its source, and cannot change that in a running QEMU."""
        if holder is guest:
            self._discard(guest, spec.disk.name, spec.disk.pool, None)
            raise unfit_request(f"pool {spec.disk.pool} has no direct I/O; stop the guest to move a disk there")
        destroy(self.link.libvirt, holder)
        buffered = replace(original, volume=replace(original.volume, direct_io=False))
        return start_reader(self.link.libvirt, guest, [buffered], _reader_name(spec.uuid), cpus)

    @shared_listings()
    def _create_target(self, spec: DiskMoveSpec, original: DefinedDisk, size_bytes: int, reserved_bytes: int) -> Volume:
        """QEMU keeps the name of an open volume, so the target has its final name from the start."""
        disk = spec.disk
        source = self.storage.volumes(spec.uuid, original.pool)
        target = self.storage.volumes(spec.uuid, disk.pool)
        size_gb, rest = divmod(size_bytes, GIB)
        if rest or size_gb > disk.size_gb:
            raise unfit_request(f"disk {disk.name} was resized without fleet; grow it with fleet first")
        if target.find(disk.name):
            raise refused(f"pool {disk.pool} has a disk {disk.name} of the guest already")
        content = f"disk {disk.name} in pool {disk.pool}"
        target.require_room(source.occupied_bytes(original.volume), reserved_bytes, content)
        StaleCopy(source, disk.name).keep()
        switch_signs.unmark(target, disk.name)
        # The copy of a clone has the image's data too. Under another name, a later node would expect an overlay.
        loses_image = target.uses_image_file and not source.uses_image_file
        is_own_disk = loses_image or source.is_restored(original.volume)
        base = original.volume.base if target.uses_image_file else None
        volume = target.create(disk.name, size_gb, image=base, restored=is_own_disk)
        if self.storage.pools.is_shared(disk.pool):
            self.storage.markers(spec.uuid, disk.pool).add_domain()
        return volume

    def _await_mirror(self, spec: DiskMoveSpec, job: _Job) -> None:
        def read_progress(guest: Any) -> ProgressReport:
            holder = _holder_of(guest, job)
            mirror = mirrors_of(holder).get(job.copy.volume.location)
            if mirror is None:
                raise ended_early(f"pool {job.copy.pool} is full or has failed")
            if mirror.is_ready:
                return CAUGHT_UP
            return mirror_progress([holder.blockJobInfo(mirror.target)])

        while True:
            seen = self.link.events[job.holder]
            report = self._call(spec.uuid, read_progress, LibvirtLane.STEER)
            spec.progress(report)
            if report == CAUGHT_UP:
                return
            raise_if_cancelled(spec.cancelled)
            self.link.wait_for_event(job.holder, seen, POLL_SECONDS)

    def _switch(self, guest: Any, spec: DiskMoveSpec, job: _Job) -> None:
        lib = self.link.libvirt
        holder = _holder_of(guest, job)
        target = self.storage.volumes(spec.uuid, job.copy.pool)
        if job.copy.name == ROOT:
            moved_variables.copy_to(self.link.definition(guest), target.folder)
            moved_variables.copy_unused(self.storage, self.link.definition(guest), target.folder)
            self.access.tpm.copy_to(self.link.definition(guest).domain, target.folder)
            saved_variables.save(target)
        if not target.exists(job.copy.volume):  # an attempt that had stalled has taken it for its own
            raise ended_early("its target was removed")
        target.make_durable()
        with paused(lib, holder, held=True):  # after an error, `_end_mirror` ends the pause
            spec.fault("worker_before_pivot")
            holder.blockJobAbort(job.copy.target, lib.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT)
            spec.fault("worker_after_pivot")
            element = element_of(live_tree(holder), job.copy.name)
            if element is None or location_in(element) != job.copy.volume.location:
                raise ended_early("QEMU has not switched to the copy")
            try:
                self._store_volume(guest, job.copy)
            finally:
                may_resume = self._show_switch(spec.uuid, job.copy, job.source_pool)
            spec.fault("worker_after_source_set_aside")
        if may_resume:
            end_pause(lib, holder, held=True)
        _write_note(lib, holder, None)
        if job.holder != spec.uuid:
            destroy(lib, holder)

    def _store_volume(self, guest: Any, disk: DefinedDisk) -> None:
        """libvirt stores the volume at a pivot too, but reports no failure of that write."""
        stored = stored_tree(self.link.libvirt, guest)
        element = element_of(stored, disk.name)
        if element is not None:
            set_volume(element, disk.volume)
            guest.connect().defineXML(self._with_owners(guest, stored, disk.pool))

    def _show_switch(self, uuid: str, copy: DefinedDisk, source_pool: str) -> bool:
        """Do steps 5 and 6. False: an evacuation could still boot the source."""
        pools = self.storage.pools
        is_aside = self._set_source_aside(uuid, copy.name, source_pool)
        if pools.is_shared(copy.pool):
            try:
                pools.require_online(copy.pool)
                switch_signs.mark(self.storage.volumes(uuid, copy.pool), copy.name)
            except (OSError, StorageOffline) as error:
                _log.warning("disk_move.target_not_marked", instance_id=uuid, reason=str(error))
        return is_aside or not pools.is_shared(source_pool)

    @shared_listings()
    def _set_source_aside(self, uuid: str, name: str, pool: str, *, may_have_left: bool = False) -> bool:
        """False: the source stays. A pool that fails must not hold up the move out of it.

        `may_have_left`: an evacuation may have taken the source meanwhile.
        """
        try:
            self.storage.pools.require_online(pool)
            if may_have_left and self.storage.markers(uuid, pool).foreign_keys():
                return False
            self.storage.require_unlocked(uuid, [pool], name)
            StaleCopy(self.storage.volumes(uuid, pool), name).set_aside()
        except (OSError, HypervisorError, StorageOffline) as error:
            _log.warning("disk_move.source_stays", instance_id=uuid, reason=str(error))
            return False
        return True

    def _redo_lost_switch(self, guest: Any, name: str) -> None:
        """libvirt does not sync the folder of its definitions. The source's absence proves the switch."""
        uuid = guest.UUIDString()
        pools = self.storage.pools
        disk = disk_named(stored_tree(self.link.libvirt, guest), name)
        if disk is None or guest.isActive() or not pools.is_online(disk.pool):
            return
        source = self.storage.volumes(uuid, disk.pool)
        if not source.holds(disk.volume) or source.exists(disk.volume):
            return
        if not StaleCopy(source, name).exists():
            return
        by_pool = self.storage.online(uuid, pools.names)
        targets = [(pool, volume) for pool, volumes in by_pool.items() for volume in volumes.find(name)]
        if len(targets) != 1:
            raise refused(f"disk {name} has left pool {disk.pool}, but {len(targets)} other pools have such a disk")
        [(pool, found)] = targets
        base = disk.volume.base if by_pool[pool].uses_image_file else None
        volume = replace(found, base=base, direct_io=disk.volume.direct_io)
        self._store_volume(guest, replace(disk, pool=pool, volume=volume))

    def _take_back(self, guest: Any, job: _Job) -> None:
        """The operation may be gone, as after a restore of the ledger. This is refused after a pivot."""
        _holder_of(guest, job)
        self._end_mirror(guest)
        with suppress(StorageOffline):
            self.storage.pools.require_online(job.copy.pool)
            self._discard(guest, job.copy.name, job.copy.pool, None)

    def _settle_guest(self, uuid: str) -> tuple[DefinedDisk, ...]:
        def end_mirror(guest: Any) -> ET.Element:
            self._end_mirror(guest)
            return live_tree(guest)

        def list_pools(guest: Any) -> None:
            lib = self.link.libvirt
            stored = stored_tree(lib, guest)
            pools = {disk.name: self.storage.pool_of(uuid, disk.volume) for disk in disks_in(stored)}
            for disk in self._moved_disks(uuid, stored):
                self._set_source_aside(uuid, disk.name, disk.pool, may_have_left=True)
            metadata = metadata_of(stored)
            disks = [replace(disk, pool=pools.get(disk.name) or disk.pool) for disk in listed_disks(metadata)]
            list_disks(metadata, disks)
            root = disk_named(stored, ROOT)
            if root is not None and self.storage.volumes(uuid, root.pool).is_restored(root.volume):
                metadata["own_disk"] = "yes"
            guest.connect().defineXML(ET.tostring(stored, encoding="unicode"))
            repeat_list(lib, guest, stored)

        read_stored = partial(stored_tree, self.link.libvirt)
        live = self._call(uuid, end_mirror)
        stored = self._call(uuid, read_stored, LibvirtLane.QUICK)
        if self._moved_disks(uuid, live) or self._moved_disks(uuid, stored):
            self._call(uuid, list_pools, LibvirtLane.JOB)  # the lane of all writers of the metadata
            self.link.changed(uuid)
            stored = self._call(uuid, read_stored, LibvirtLane.QUICK)
        return disks_in(stored)

    def _end_mirror(self, guest: Any) -> None:
        lib = self.link.libvirt
        uuid = guest.UUIDString()
        for domain in guest.connect().listAllDomains(lib.VIR_CONNECT_LIST_DOMAINS_TRANSIENT):
            if domain.name() == _reader_name(uuid):
                destroy(lib, domain)
        note = _note_in(live_tree(guest))
        if note is None:
            return
        target = note.attrib["target"]
        if any(mirror.target == target for mirror in mirrors_of(guest).values()):
            guest.blockJobAbort(target)  # libvirt refuses this during a pivot
        moved = self._moved_disks(uuid, live_tree(guest))
        may_resume = not moved
        try:
            for disk in moved:  # at most one
                copy = replace(disk, pool=self.storage.pool_of(uuid, disk.volume) or disk.pool)
                may_resume = self._show_switch(uuid, copy, disk.pool)
                self._store_volume(guest, copy)
        finally:
            if may_resume:
                end_pause(lib, guest, held=True)
        _write_note(lib, guest, None)

    @shared_listings(anew=True)
    def _discard(self, guest: Any, name: str, pool: str, suffix: str | None) -> str | None:
        volumes = self.storage.volumes(guest.UUIDString(), pool)
        stored = disk_named(stored_tree(self.link.libvirt, guest), name)
        live = disk_named(live_tree(guest), name)
        is_named = any(disk and (disk.pool == pool or volumes.holds(disk.volume)) for disk in (stored, live))
        if stored is None or is_named:
            raise spare_in_use(name, pool)
        stale = StaleCopy(volumes, name)
        if volumes.find(name) or stale.exists():
            current = self.storage.online(guest.UUIDString(), [stored.pool])[stored.pool]
            if not current.exists(stored.volume):
                raise spare_in_use(name, pool)
        volumes.require_unused(name)
        kept = None
        if suffix is None:
            volumes.delete(name)
            stale.delete()
        else:
            if volumes.find(name):
                volumes.aside(suffix).take(name, with_variables=False)
            kept = stale.keep() or volumes.aside(suffix).location(name)
        if name == ROOT and Path(self.link.definition(guest).nvram).parent != volumes.folder:
            moved_variables.remove_from(volumes)
        elif name == ROOT:  # QEMU still writes to the variables here, but nothing keeps this copy current
            (volumes.folder / TPM_STATE).unlink(missing_ok=True)
        volumes.release()
        return kept

    def _moved_disks(self, uuid: str, definition: ET.Element) -> list[DefinedDisk]:
        """Return the disks that are still listed in the pool which their volume has left."""
        return [
            disk for disk in disks_in(definition) if self.storage.pool_of(uuid, disk.volume) not in {None, disk.pool}
        ]

    def _with_owners(self, guest: Any, definition: ET.Element, pool: str) -> str:
        xml = ET.tostring(definition, encoding="unicode")
        return self.access.keep_owners(xml, guest.UUIDString(), [pool], self.link.host(guest.connect()))


def _reader_name(uuid: str) -> str:
    return f"{READER_PREFIX}move-{uuid}"


def _holder_of(guest: Any, job: _Job) -> Any:
    holder = guest.connect().lookupByUUIDString(job.holder)
    note = _note_in(live_tree(holder))
    if note is None or note.get("key") != job.key:
        raise ended_early("the guest has stopped, or another attempt has begun")
    return holder


def _note_in(live: ET.Element) -> ET.Element | None:
    return live.find(f"metadata/{{{_NAMESPACE}}}move")


def _write_note(lib: Any, domain: Any, element: str | None) -> None:
    domain.setMetadata(lib.VIR_DOMAIN_METADATA_ELEMENT, element, "fleet-move", _NAMESPACE, lib.VIR_DOMAIN_AFFECT_LIVE)
