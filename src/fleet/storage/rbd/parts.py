"""The images of one guest, or of one set of its disks that was set aside. They are what a folder is in a directory."""

from collections.abc import Iterable
from dataclasses import dataclass

from fleet.storage.rbd.forks import remove_with_dependents
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.names import GuestImage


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
        remove_with_dependents(self.images, map(self.name, parts))
