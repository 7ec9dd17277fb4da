"""The names of a guest's images: `UUID.PART`, or `UUID.aside.SUFFIX.PART`. In Ceph, each follows `fleet-ID.`.

| PART                        | is                                                   |
|-----------------------------|------------------------------------------------------|
| `disk`, `disk.own`          | the root disk, from its image or from a snapshot     |
| `data.NAME`                 | a data disk                                          |
| `rescue`                    | the temporary disk of a rescue                       |
| `nvram.GENERATION.DIGEST`   | a copy of the UEFI variables                         |
| `mark.MARKER`               | a marker                                             |
| `copy.TAG`                  | the unfinished copy for a fork                       |
| `origin.TAG.of.IMAGE`       | the name of that copy's snapshot (`forks.py`)        |
| `incoming.FOLDER.KEY`       | a snapshot's disk, before it is staged               |
| `restore-KEY.…`             | a part of a staged restore (`staging.py`)            |
| `receipt.…`                 | the proof that a step has ended                      |
"""

import re
from typing import Final, NamedTuple, Self

from fleet.model.disks import ROOT
from fleet.model.storage import leftovers

IMAGE_DISK: Final = "disk"
OWN_DISK: Final = "disk.own"
DATA: Final = "data."
RESCUE: Final = "rescue"
NVRAM: Final = "nvram."
MARK: Final = "mark."
COPY: Final = "copy."
INCOMING: Final = leftovers.INCOMING
ORIGIN: Final = "origin."
RECEIPT: Final = "receipt."

_NAME: Final = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\.(?:aside\.([\w-]+)\.)?(\w[\w.-]*)", re.ASCII)


class GuestImage(NamedTuple):
    uuid: str
    suffix: str  # empty unless the image was set aside
    part: str

    @classmethod
    def parse(cls, name: str) -> Self | None:
        """None: the image belongs to no guest."""
        found = _NAME.fullmatch(name)
        return None if found is None else cls(*found.groups(""))

    @property
    def disk(self) -> str | None:
        return disk_of(self.part)

    def __str__(self) -> str:
        return f"{self.uuid}.aside.{self.suffix}.{self.part}" if self.suffix else f"{self.uuid}.{self.part}"


def part_for(disk: str, *, own_disk: bool) -> str:
    if disk != ROOT:
        return DATA + disk
    return OWN_DISK if own_disk else IMAGE_DISK


def disk_of(part: str) -> str | None:
    if part in {IMAGE_DISK, OWN_DISK}:
        return ROOT
    return part.removeprefix(DATA) if part.startswith(DATA) else None
