"""The devices of a guest that its owner chooses. The request, the domain and each snapshot hold this one record."""

from collections.abc import Mapping, Sequence
from itertools import zip_longest
from typing import Annotated, Any, Final

from pydantic import AfterValidator, Field

from fleet.model.body_problems import StrictModel
from fleet.model.image import Firmware
from fleet.model.input_errors import shown
from fleet.model.labels import LABEL_SYNTAX, is_label
from fleet.model.stored_request import StoredRequest

DRIVE_COUNT: Final = 2  # a drive cannot be added to a running guest, so a guest has all of them or none


class VirtualHardware(StrictModel):
    firmware: Annotated[Firmware, Field(strict=False)] | None = Field(
        default=None, description="If left out: that of the image, the snapshot or the first disc"
    )
    seed: bool = Field(default=True, description="Whether the guest gets a disk with its settings for cloud-init")
    tablet: bool = Field(default=False, description="A USB tablet, with which the screen's pointer follows exactly")
    drives: bool = Field(default=False, description=f"{DRIVE_COUNT} CD-ROM drives")

    @classmethod
    def of(cls, request: StoredRequest) -> "VirtualHardware":
        """Read a stored request. A node may get the fields of a newer release, and ignores them."""
        stored = request.get("virtual_hardware")
        if not stored:
            return DEFAULT_VIRTUAL_HARDWARE
        return cls.model_validate({name: value for name, value in stored.items() if name in cls.model_fields})

    def given(self) -> dict[str, Any]:
        """Return the values that its author has chosen, even if they equal the default."""
        return {name: value for name, value in self if name in self.model_fields_set and value is not None}

    def stored(self) -> Mapping[str, Any]:
        return self.model_dump(mode="json", exclude_defaults=True)


DEFAULT_VIRTUAL_HARDWARE: Final = VirtualHardware()


def _disc_name(text: str) -> str:
    if text and not is_label(text):
        raise ValueError(f"{shown(text)} is not an image's name: it must be {LABEL_SYNTAX}, or empty for no disc")
    return text


Cdroms = Annotated[list[Annotated[str, AfterValidator(_disc_name)]], Field(max_length=DRIVE_COUNT, fail_fast=True)]


def without_empty_end(cdroms: Sequence[str]) -> list[str]:
    """Return the stored form, in which a guest without a disc has an empty list."""
    names = list(cdroms)
    while names and not names[-1]:
        names.pop()
    return names


def with_disc(cdroms: Sequence[str], drive: int, name: str) -> list[str]:
    """Return `cdroms` after a change. Drives count from 1, and an empty name ejects."""
    names = [*cdroms, *[""] * DRIVE_COUNT][:DRIVE_COUNT]
    names[drive - 1] = name
    return without_empty_end(names)


def changed_drives(present: Sequence[str], wanted: Sequence[str]) -> dict[int, str]:
    """Return the wanted name of each drive that has another disc. Drives count from 1."""
    pairs = zip_longest(present, wanted, fillvalue="")
    return {drive: new for drive, (old, new) in enumerate(pairs, 1) if old != new}


def has_blank_disk(request: StoredRequest) -> bool:
    """Whether the root disk began empty, for a system that is installed from a disc. Nothing can make it again.

    Such a guest keeps its drives, and passes them on to its forks and snapshots, so this never becomes false.
    """
    return not request.get("image") and bool(request.get("virtual_hardware", {}).get("drives"))


def begins_blank(request: StoredRequest) -> bool:
    """Whether its create makes that empty disk. An installer may write to it before the node has reported the guest."""
    return has_blank_disk(request) and "snapshot" not in request
