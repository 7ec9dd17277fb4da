"""What a guest has in an RBD pool."""

import errno
import shutil
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import wait
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from uuid import uuid4

from fleet.disk_stream.chain import Block
from fleet.model.base.units import GIB
from fleet.model.disks import Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors, unfit_request
from fleet.model.operations.progress import Cancelled, Progress, never, no_progress
from fleet.storage.files import no_room
from fleet.storage.listings import shared_listings
from fleet.storage.pool import STAGING_PREFIX, Aside, Clone, GuestVolumes, Staging
from fleet.storage.rbd import variables
from fleet.storage.rbd.aside import AsideImages
from fleet.storage.rbd.bases import BaseImages
from fleet.storage.rbd.commands import side_by_side
from fleet.storage.rbd.forks import Origin, RbdClone
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.mirroring import MirrorRole, non_primary_problem
from fleet.storage.rbd.names import (
    COPY,
    IMAGE_DISK,
    INCOMING,
    MARK,
    ORIGIN,
    OWN_DISK,
    RESCUE,
    GuestImage,
    disk_of,
    part_for,
)
from fleet.storage.rbd.obstacles import obstacle_to_writing
from fleet.storage.rbd.parts import Parts
from fleet.storage.rbd.staging import StagedImages, displaced_part
from fleet.storage.rbd.trash import trashed_names
from fleet.storage.volume import PendingVolume, Volume
from fleet.time_limit import in_thread


class RbdVolumes(GuestVolumes):
    refuses_second_writer = False
    uses_image_file = False
    folder_is_in_pool = False

    def __init__(self, images: RbdImages, folder: Path, pool: str, free_bytes: Callable[[], int]) -> None:
        """The name of the folder is the guest's uuid."""
        self.folder = folder
        self.pool = pool
        self._images = images
        self._free_bytes = free_bytes
        self._bases = BaseImages(images, free_bytes)
        self._parts = Parts(images, folder.name)
        self.obsolete_after_restore = (self._parts.basename(IMAGE_DISK),)

    @property
    def place(self) -> str:
        return self._images.location(self._parts.name("*"))

    def names(self) -> set[str]:
        return {name for name in map(disk_of, self._current_parts()) if name is not None}

    def find(self, name: str) -> list[Volume]:
        return [self._volume(part) for part in sorted(self._current_parts()) if disk_of(part) == name]

    @shared_listings()
    def needs_image_file(self, image: Path) -> bool:
        return IMAGE_DISK not in self._parts.listed() and self._bases.find(image) is None

    @shared_listings()
    def create(
        self,
        name: str,
        size_gb: int,
        *,
        image: Path | None = None,
        restored: bool = False,
        has_data: bool = False,
        progress: Progress = no_progress,
        cancelled: Cancelled = never,
    ) -> Volume:
        part = part_for(name, own_disk=restored)
        if part in map(displaced_part, self._parts.listed()):
            return self._volume(part)
        if has_data:
            if not self._images.opens(self._parts.name(part)):
                raise OSError(errno.EIO, f"the image of disk {name} does not open", self._volume(part).location)
            return self._volume(part)
        if image is None or part != IMAGE_DISK:
            is_new = self._images.ensure(self._parts.name(part), size_gb * GIB)
        else:
            is_new = self._bases.ensure_clone(self._parts.name(part), size_gb * GIB, image, progress, cancelled)
        return replace(self._volume(part), is_new=is_new)

    @shared_listings()
    def create_rescue(self, size_gb: int, image: Path | None, progress: Progress, cancelled: Cancelled) -> Volume:
        if image is None:
            self._images.ensure(self._parts.name(RESCUE), size_gb * GIB)
        else:
            self._bases.ensure_clone(self._parts.name(RESCUE), size_gb * GIB, image, progress, cancelled)
        return self._volume(RESCUE)

    def delete_rescue(self) -> None:
        self._parts.remove(self._parts.listed(RESCUE, anew=True))

    def make_durable(self) -> None:
        """Ceph confirms only durable writes."""

    def holds(self, volume: Volume) -> bool:
        image = GuestImage.parse(volume.location.removeprefix(self._images.location("")))
        return image is not None and image.uuid == self._parts.uuid and not image.suffix

    def exists(self, volume: Volume) -> bool:
        return self._name_of(volume) in self._images.names()

    def way_back(self, name: str, volume: Volume | None = None) -> str:
        if volume is None:
            parts = {part_for(name, own_disk=False), part_for(name, own_disk=True)}
            locations = sorted(self._volume(part).location for part in parts)
        else:
            locations = [volume.location]
        with suppress(OSError):  # the loss of the disk matters more
            trashed = trashed_names(self._images)
            ids = [image_id for image_id, former in trashed.items() if self._images.location(former) in locations]
            if len(ids) == 1:
                return f"take it out of Ceph's trash with `rbd trash restore {self._images.ceph_pool}/{ids[0]}`"
            if ids:  # an earlier disk had the same name
                return f"find it with `rbd trash ls --long {self._images.ceph_pool}`, and restore it"
        return f"if its image was renamed, give it back the name {' or '.join(locations)}"

    def is_restored(self, volume: Volume) -> bool:
        return volume.basename == self._parts.basename(OWN_DISK)

    def size_bytes(self, volume: Volume) -> int:
        return self._images.info(self._name_of(volume)).size_bytes

    def occupied_bytes(self, volume: Volume) -> int:
        """This includes the base, because a copy of a clone does."""
        name = self._name_of(volume)
        info = self._images.info(name)
        if info.parent is None:
            layer_bytes = [self._images.own_bytes(name)]
        elif info.parent.name is None:  # `rbd du` needs a name, so the base counts as full
            layer_bytes = [self._images.own_bytes(name), info.parent.overlap_bytes]
        else:
            layer_bytes = side_by_side(self._images.own_bytes, [name, info.parent.name])
        return min(info.size_bytes, sum(layer_bytes))

    def is_blank(self, volume: Volume) -> bool:
        return self._images.own_bytes(self._name_of(volume)) == 0

    def grow_blank(self, volume: Volume, size_gb: int) -> None:
        self._images.grow(self._name_of(volume), size_gb * GIB)

    def require_room(self, size_bytes: int, reserved_bytes: int, content: str) -> None:
        if self._free_bytes() - reserved_bytes < size_bytes:
            raise no_room(f"Ceph's pool {self._images.ceph_pool}", size_bytes, content)

    def require_writable(self, name: str | None = None) -> None:
        with file_errors("the mirroring of the guest's disks cannot be read", transient=True):
            parts = self._parts_of_disk(name)
            roles = side_by_side(self._images.mirror_role, map(self._parts.name, parts))
        for part, role in zip(parts, roles, strict=True):
            if role is MirrorRole.NON_PRIMARY:  # no wait ends that
                raise unfit_request(non_primary_problem(self._volume(part).location))

    def _parts_of_disk(self, name: str | None) -> list[str]:
        """Without a name: of all disks."""
        return [part for part in self._parts.listed() if disk_of(part) and name in {None, disk_of(part)}]

    def require_unused(self, name: str | None = None) -> None:
        with file_errors("the clients of the guest's disks cannot be read", transient=True), shared_listings():
            self.require_writable(name)
            parts = self._parts_of_disk(name)
            watchers = side_by_side(self._images.watchers, map(self._parts.name, parts))
            locks = side_by_side(partial(obstacle_to_writing, self._images), map(self._parts.name, parts))
        if lock := next(filter(None, locks), None):
            raise HypervisorError(Fault.DISK_LOCKED, lock, transient=True, by_request=True)
        for part, addresses in zip(parts, watchers, strict=True):
            if addresses:
                problem = f"another host or process has disk {disk_of(part)} open in pool {self.pool}"
                remedy = f"`rbd status {self._volume(part).location}` names it"
                raise HypervisorError(Fault.DISK_LOCKED, f"{problem}; {remedy}", transient=True, by_request=True)

    def delete(self, name: str) -> None:
        present = self._parts.listed(anew=True)
        self._parts.remove(part for part in present if disk_of(displaced_part(part) or part) == name)

    def delete_all(self) -> None:
        present = self._parts.listed(anew=True)
        # Ceph refuses to remove an open disk, whose guest still needs its markers and variables.
        self._parts.remove(part for part in present if disk_of(part))
        self._parts.remove(part for part in present if not disk_of(part))
        with suppress(FileNotFoundError):
            shutil.rmtree(self.folder)

    def save_variables(self, content: bytes) -> None:
        variables.save(self._parts, content)

    def saved_variables(self) -> bytes | None:
        return variables.load(self._parts)

    def delete_variables(self) -> None:
        super().delete_variables()
        variables.delete(self._parts)

    def begin_copy(self, tag: str, disk: Disk, original: Volume) -> PendingVolume:
        self._images.touch(self._parts.name(Origin(tag, self._name_of(original)).part))
        is_from_image = original.location.endswith(f".{IMAGE_DISK}")
        return PendingVolume(self._volume(COPY + tag), self._volume(part_for(disk.name, own_disk=not is_from_image)))

    def clone(self, tag: str, original: Volume) -> Clone:
        return RbdClone(self._images, self._parts.uuid, Origin(tag, self._name_of(original)))

    def finish_copy(self, copy: PendingVolume) -> None:
        if self._name_of(copy.temporary) not in self._images.names(anew=True):
            raise OSError(errno.ENOENT, "the copy was discarded", copy.temporary.location)
        if self._images.info(self._name_of(copy.temporary)).parent is not None:
            raise OSError(errno.EINVAL, "the copy still depends on its original", copy.temporary.location)
        self._images.rename(self._name_of(copy.temporary), self._name_of(copy.final))

    @shared_listings()
    def copy_tags(self) -> list[str]:
        begun = {Origin.parse(part).tag for part in self._parts.listed(ORIGIN)}
        cloned = {part.removeprefix(COPY) for part in self._parts.listed(COPY)}
        return sorted(begun | cloned)

    def discard_copy(self, tag: str) -> None:
        present = self._parts.listed(anew=True)
        if COPY + tag in present:
            self._parts.remove([COPY + tag])
        self._parts.remove(part for part in present if part.startswith(ORIGIN) and Origin.parse(part).tag == tag)

    def take_in(
        self, disk: Disk, folder: Path, blocks: Iterable[Block], *, needed_bytes: int, reserved_bytes: int
    ) -> PendingVolume:
        self.require_room(needed_bytes, reserved_bytes, f"the snapshot in pool {self.pool}")
        part = f"{INCOMING}{folder.name}.{uuid4().hex}"
        self._images.create(self._parts.name(part), disk.size_gb * GIB)
        self._images.write_blocks(self._parts.name(part), blocks)
        return PendingVolume(self._volume(part), self._volume(part_for(disk.name, own_disk=True)))

    def discard_taken_in(self, folder: Path | None = None) -> None:
        prefix = INCOMING if folder is None else f"{INCOMING}{folder.name}."
        self._parts.remove(self._parts.listed(prefix, anew=True))

    def staging(self, name: str) -> Staging:
        return StagedImages(self._parts, self.folder, name)

    def staging_names(self) -> set[str]:
        return {part.partition(".")[0] for part in self._parts.listed(STAGING_PREFIX)}

    def aside(self, suffix: str) -> Aside:
        return AsideImages(self._parts, self.folder, suffix)

    def markers(self) -> set[str]:
        return {part.removeprefix(MARK) for part in self._parts.listed(MARK)}

    def add_marker(self, marker: str) -> None:
        if marker not in self.markers():
            self._images.touch(self._parts.name(MARK + marker))

    def remove_marker(self, marker: str) -> None:
        self._parts.remove([MARK + marker])

    def set_marker(self, marker: str | None) -> None:
        present = self.markers()
        wanted = set() if marker is None else {marker}

        def toggle(changed: str) -> None:
            if changed in present:
                self.remove_marker(changed)
            else:
                self._images.touch(self._parts.name(MARK + changed))

        side_by_side(toggle, present ^ wanted)
        self._images.listing.invalidate()

    def label_marker(self, marker: str, label: str) -> None:
        with suppress(FileNotFoundError):
            self._images.add_label(self._parts.name(MARK + marker), label)

    def marker_has_label(self, marker: str, label: str) -> bool:
        return self._images.has_label(self._parts.name(MARK + marker), label)

    @contextmanager
    def setting_marker(self, marker: str) -> Iterator[None]:
        if self._parts.listed():
            self.set_marker(marker)
            yield
            return
        # No purge can be waiting for this guest, and a disk that a kill leaves without a marker is never deleted.
        added = in_thread("ceph", partial(self._images.touch, self._parts.name(MARK + marker)))
        try:
            yield
        finally:
            wait([added])
        added.result()
        self._images.listing.note_added(self._parts.name(MARK + marker))

    def _current_parts(self) -> set[str]:
        """A disk also counts between the two renames of a restore, so that it never passes for lost."""
        return {displaced_part(part) or part for part in self._parts.listed()}

    def _volume(self, part: str) -> Volume:
        return self._images.volume(self._parts.name(part))

    def _name_of(self, volume: Volume) -> str:
        return self._images.name_at(volume.location)
