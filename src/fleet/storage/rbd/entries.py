"""Listing and purging the images of guests. The functions raise OSError.

| entry         | images                                  |
|---------------|-----------------------------------------|
| `UUID`        | all that the guest has now              |
| `UUID/PART`   | a disk, or a restore's incoming disk    |
| `UUID.SUFFIX` | what was set aside under that suffix    |

A purge has the steps of `directory/entries.py`, but renames each image. A kill can therefore split an entry into two
leftovers. A full pool allows no rename, so there the images are deleted in place; no operation can claim them then.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from fleet.model.domains.driver_errors import refused
from fleet.model.storage.leftovers import UNMEASURED, UUID_CHARACTERS, AsideReason, Footprint, PoolEntry, PoolPage
from fleet.storage.footprints import CHANGED
from fleet.storage.rbd.commands import side_by_side
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.names import INCOMING, MARK, NVRAM, RECEIPT, GuestImage
from fleet.storage.rbd.obstacles import obstacle_to_removal

PAGE_ENTRIES: Final = 5000


class _Measured(NamedTuple):
    part: str
    size_bytes: int = 0
    changed_at_us: int = 0


def read_page(images: RbdImages, start: str) -> PoolPage:
    """This is one call. A footprint takes several calls for each disk, so only `measure` reads it."""
    by_entry = _by_entry(images)
    names = sorted(name for name in by_entry if name >= start)
    return PoolPage(
        folder=images.ceph_pool,
        entries=tuple(PoolEntry(name, _disks(by_entry[name]), UNMEASURED) for name in names[:PAGE_ENTRIES]),
        next_start=names[PAGE_ENTRIES] if len(names) > PAGE_ENTRIES else None,
        has_identity=True,
    )


def members_of(images: RbdImages, entry: str) -> list[GuestImage]:
    return _by_entry(images).get(entry, [])


def measure(images: RbdImages, entry: str) -> PoolEntry | None:
    members = members_of(images, entry)
    if not members:
        return None
    footprint = _footprint(images, members)
    with suppress(FileNotFoundError):  # the age also counts from a rename, which the stamp must not see
        moved_at_us = images.locked_at_us(str(members[0]))
        footprint = replace(footprint, changed_at_us=max(footprint.changed_at_us, moved_at_us))
    pattern = members[0] if len(members) == 1 else members[0]._replace(part="*")
    return PoolEntry(
        name=entry,
        disks=_disks(members),
        footprint=footprint,
        location=images.location(str(pattern)),
        obstacle=_first_obstacle(images, [image for image in members if image.disk or len(members) == 1]),
    )


def require_unchanged(images: RbdImages, entry: str, stamp: str) -> list[GuestImage]:
    """Return its images."""
    members = members_of(images, entry)
    if _footprint(images, members).stamp != stamp:
        raise refused(CHANGED)
    return members


def possible_use(images: RbdImages, names: Sequence[str]) -> str | None:
    for name, addresses in zip(names, side_by_side(images.watchers, names), strict=True):
        if addresses:
            return f"the Ceph client at {addresses[0]} has {images.location(name)} open"
    return None


def withdraw(images: RbdImages, entry: str, stamp: str, leftover_id: str, *, is_full: bool) -> str:
    purging = f"{AsideReason.PURGING}-{leftover_id}"
    purging_entry = f"{entry[:UUID_CHARACTERS]}.{purging}"
    if obstacle := _first_obstacle(images, members_of(images, entry)):  # first, so that the entry stays whole
        raise refused(obstacle)
    if entry == purging_entry:
        return entry
    listed = require_unchanged(images, entry, stamp)
    if is_full:
        return entry
    withdrawn = _rename(images, listed, f"{AsideReason.WITHDRAWN}-{leftover_id}")
    arrived = set(members_of(images, entry)) - set(withdrawn)
    use = possible_use(images, [str(image) for image in withdrawn if image.disk])
    if arrived or use or _footprint(images, withdrawn).stamp != stamp:
        replaced = {image.disk or image.part for image in arrived}
        _rename(images, [image for image in withdrawn if (image.disk or image.part) not in replaced], listed[0].suffix)
        raise refused(use or CHANGED)
    _rename(images, withdrawn, purging)
    return purging_entry


def _by_entry(images: RbdImages) -> dict[str, list[GuestImage]]:
    by_entry = defaultdict(list)
    for image in filter(None, map(GuestImage.parse, images.names(anew=True))):
        by_entry[f"{image.uuid}.{image.suffix}" if image.suffix else image.uuid].append(image)
        if not image.suffix and (image.disk or image.part.startswith(INCOMING)):
            by_entry[f"{image.uuid}/{image.part}"].append(image)
    return by_entry


def _first_obstacle(images: RbdImages, members: Iterable[GuestImage]) -> str | None:
    obstacles = side_by_side(partial(obstacle_to_removal, images), map(str, members))
    return next(filter(None, obstacles), None)


def _disks(members: Iterable[GuestImage]) -> tuple[str, ...]:
    return tuple(sorted({image.disk for image in members if image.disk}))


def _footprint(images: RbdImages, members: Sequence[GuestImage]) -> Footprint:
    measured = sorted(side_by_side(partial(_measure_image, images), members))
    return Footprint(
        size_bytes=sum(image.size_bytes for image in measured),
        changed_at_us=max((image.changed_at_us for image in measured), default=0),
        stamp=hashlib.sha256(str(list(map(tuple, measured))).encode()).hexdigest()[:16],
    )


def _measure_image(images: RbdImages, image: GuestImage) -> _Measured:
    if image.part.startswith((MARK, NVRAM, RECEIPT)):  # their names change with their content
        return _Measured(image.part)
    try:
        changed_at_us = images.changed_at_us(str(image)) if image.disk else 0
        return _Measured(image.part, images.own_bytes(str(image)), changed_at_us)
    except FileNotFoundError:  # a killed create or remove has left only the name
        return _Measured(image.part)


def _rename(images: RbdImages, members: Sequence[GuestImage], suffix: str) -> list[GuestImage]:
    def rename(image: GuestImage) -> GuestImage:
        renamed = image._replace(suffix=suffix)
        try:
            if renamed != image:
                images.rename(str(image), str(renamed))
        except FileNotFoundError:
            images.remove_if_broken(str(image))
        return renamed

    return side_by_side(rename, members)
