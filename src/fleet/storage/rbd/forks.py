"""The copy of a disk for a fork, and the removal of images that such a copy may hold.

| step              | a kill afterwards leaves                                                  |
|-------------------|---------------------------------------------------------------------------|
| begin             | the fork's empty image `origin.TAG.of.ORIGINAL`, which names the snapshot |
| snapshot          | also `ORIGINAL@fleet-ID.fork.TAG`                                         |
| clone             | also the fork's `copy.TAG`                                                |
| remove the origin | only the clone; Ceph hides the snapshot, and keeps it for the clone       |
| flatten           | an independent copy, which can become the disk                            |

Any node can clean up from either side. The snapshot goes with the origin, and both snapshot and clone go with the
original. So a dead node's fork never keeps its source's disk.
"""

import errno
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final, Self

from fleet.storage.formats.qemu_img import Watch
from fleet.storage.pool import Clone
from fleet.storage.rbd.commands import side_by_side
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.names import COPY, ORIGIN, GuestImage

_OF: Final = ".of."


@dataclass(frozen=True, slots=True)
class Origin:
    tag: str
    original: str  # the name of the source's image

    @classmethod
    def parse(cls, part: str) -> Self:
        tag, _, original = part.removeprefix(ORIGIN).partition(_OF)
        return cls(tag, original)

    @property
    def part(self) -> str:
        return f"{ORIGIN}{self.tag}{_OF}{self.original}"


@dataclass(frozen=True, slots=True)
class RbdClone(Clone):
    images: RbdImages
    uuid: str  # of the fork
    origin: Origin

    def capture(self, seconds: float) -> None:
        self.images.seal(self.origin.original, _snapshot(self.images, self.origin.tag), seconds)

    def fill(self, watch: Watch) -> None:
        copy = self._name(COPY + self.origin.tag)
        self.images.clone(self.origin.original, copy, _snapshot(self.images, self.origin.tag))
        _remove(self.images, self._name(self.origin.part))
        self.images.flatten(copy, watch)

    def _name(self, part: str) -> str:
        return str(GuestImage(self.uuid, "", part))


def remove_with_dependents(images: RbdImages, names: Iterable[str]) -> None:
    """Remove images of guests, with the snapshots and clones of unfinished forks. See `obstacles.py` for the others."""
    side_by_side(partial(_remove, images), names)


def is_fork_snapshot(images: RbdImages, snapshot: str) -> bool:
    return snapshot.startswith(_snapshot(images, ""))


def fork_copies_of(images: RbdImages, original: str) -> list[str]:
    return [clone for clone in images.own_clones(original) if _part_of(clone).startswith(COPY)]


def _remove(images: RbdImages, name: str) -> None:
    if _part_of(name).startswith(ORIGIN):
        origin = Origin.parse(_part_of(name))
        images.unseal(origin.original, _snapshot(images, origin.tag))
    try:
        images.remove(name)
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:
            raise
        _discard_forks_of(images, name)
        images.remove(name)


def _discard_forks_of(images: RbdImages, original: str) -> None:
    for snapshot in images.snapshots(original):  # first, so that no further clone appears
        if is_fork_snapshot(images, snapshot):
            images.unseal(original, snapshot)
    images.remove_all(fork_copies_of(images, original))


def _snapshot(images: RbdImages, tag: str) -> str:
    return f"{images.prefix}fork.{tag}"


def _part_of(name: str) -> str:
    image = GuestImage.parse(name)
    return "" if image is None else image.part
