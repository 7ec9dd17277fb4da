"""The images of one guest, or of one set of its disks that was set aside. They are what a folder is in a directory."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from uuid import uuid4

from fleet.model.storage.leftovers import AsideReason
from fleet.storage.rbd.commands import side_by_side
from fleet.storage.rbd.forks import remove_with_dependents
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.names import GuestImage
from fleet.storage.rbd.obstacles import REMOVAL_REFUSALS, obstacle_to_removal
from fleet.telemetry import get_logger

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Parts:
    images: RbdImages
    uuid: str
    suffix: str = ""

    def name(self, part: str) -> str:
        return str(GuestImage(self.uuid, self.suffix, part))

    def basename(self, part: str) -> str:
        return self.images.prefix + self.name(part)

    def listed(self, prefix: str = "", *, anew: bool = False) -> list[str]:
        """Return the parts that begin with the prefix."""
        start = self.name(prefix)
        found = (GuestImage.parse(name) for name in self.images.names(anew=anew) if name.startswith(start))
        return [image.part for image in found if image is not None and image.suffix == self.suffix]

    def rename(self, part: str, new_part: str) -> None:
        self.images.rename(self.name(part), self.name(new_part))

    def move(self, parts: Iterable[str], target: "Parts") -> None:
        for part in parts:
            try:
                self.images.rename(self.name(part), target.name(part))
            except FileNotFoundError:
                self.images.remove_if_broken(self.name(part))

    def remove(self, parts: Iterable[str]) -> None:
        """An image that another program keeps from being removed becomes a leftover. EBUSY: an image is open."""
        side_by_side(self._remove_or_set_aside, parts)

    def remove_replaced(self, part: str, former_part: str) -> None:
        """Like `remove`, but even an open image becomes a leftover, because no guest depends on it."""
        try:
            remove_with_dependents(self.images, [self.name(part)])
        except OSError as error:
            if error.errno not in REMOVAL_REFUSALS:
                raise
            self._set_aside(part, former_part, str(error.strerror))

    def _remove_or_set_aside(self, part: str) -> None:
        name = self.name(part)
        try:
            remove_with_dependents(self.images, [name])
        except OSError as error:
            # Ceph looks at the snapshots first, so its refusal does not show whether a guest has the image open.
            if error.errno not in REMOVAL_REFUSALS or self.images.watchers(name):
                raise
            obstacle = obstacle_to_removal(self.images, name)
            if obstacle is None:
                raise
            self._set_aside(part, part, obstacle)

    def _set_aside(self, part: str, kept_part: str, reason: str) -> None:
        """Each image gets its own suffix, because the next disk of that name may be undeletable too."""
        kept = str(GuestImage(self.uuid, AsideReason.UNDELETABLE.suffix(uuid4().hex), kept_part))
        with suppress(FileNotFoundError):  # another worker is ahead
            self.images.rename(self.name(part), kept)
            _log.warning("disk.undeletable", instance_id=self.uuid, path=self.images.location(kept), reason=reason)
