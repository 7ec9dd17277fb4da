"""The images UUID.aside.SUFFIX.PART, which keep disks that no guest uses any more."""

import shutil
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from fleet.model.disks import ROOT
from fleet.storage.home import TPM_STATE, VARIABLES
from fleet.storage.listings import shared_listings
from fleet.storage.pool import Aside
from fleet.storage.rbd.names import NVRAM, RECEIPT, disk_of
from fleet.storage.rbd.parts import Parts

_ALL_TAKEN: Final = f"{RECEIPT}all"


@dataclass(frozen=True, slots=True)
class AsideImages(Aside):
    guest: Parts
    guest_folder: Path
    suffix: str

    @shared_listings(anew=True)
    def take_all(self) -> None:
        taken = self._kept.listed()
        if _ALL_TAKEN in taken:
            return
        remaining = self.guest.listed()
        self.guest.move(remaining, self._kept)
        with suppress(FileNotFoundError):
            shutil.rmtree(self.guest_folder)
        if taken or remaining:
            self.guest.images.touch(self._kept.name(_ALL_TAKEN))

    @shared_listings(anew=True)
    def take(self, name: str, *, with_variables: bool = True) -> None:
        if _receipt(name) in self._kept.listed():
            return
        if not with_variables:  # with a receipt, `give_back` would delete the variables as a replacement
            self.guest.move(_volumes(self.guest, name), self._kept)
            return
        self.guest.move(_with_variables(self.guest, name), self._kept)
        self._remove_local_variables(name)
        self.guest.images.touch(self._kept.name(_receipt(name)))

    @shared_listings(anew=True)
    def has_whole(self, name: str) -> bool:
        return _receipt(name) in self._kept.listed() and bool(_with_variables(self._kept, name))

    @shared_listings(anew=True)
    def give_back(self, name: str) -> None:
        originals = _with_variables(self._kept, name)
        if _receipt(name) in self._kept.listed():
            if originals:
                self.guest.remove(_with_variables(self.guest, name))
                self._remove_local_variables(name)
            self._kept.remove([_receipt(name)])
        self._kept.move(originals, self.guest)

    def rename(self, suffix: str) -> None:
        self._kept.move(self._kept.listed(anew=True), replace(self.guest, suffix=suffix))

    def delete(self) -> None:
        if self._kept.listed():  # a delete asks this for each disk, and seldom finds a stale copy
            self._kept.remove(self._kept.listed(anew=True))

    def location(self, name: str | None = None) -> str | None:
        if name is None:
            return self.guest.images.location(self._kept.name("*")) if self._kept.listed() else None
        locations = (self.guest.images.location(self._kept.name(part)) for part in _volumes(self._kept, name))
        return min(locations, default=None)

    def _remove_local_variables(self, name: str) -> None:
        if name == ROOT:
            (self.guest_folder / VARIABLES).unlink(missing_ok=True)
            (self.guest_folder / TPM_STATE).unlink(missing_ok=True)

    @property
    def _kept(self) -> Parts:
        return replace(self.guest, suffix=self.suffix)


def _receipt(name: str) -> str:
    """While this part exists, whatever the guest has of the disk is a replacement."""
    return f"{RECEIPT}taken.{name}"


def _volumes(parts: Parts, name: str) -> list[str]:
    return [part for part in parts.listed() if disk_of(part) == name]


def _with_variables(parts: Parts, name: str) -> list[str]:
    variables = parts.listed(NVRAM) if name == ROOT else []
    return [*variables, *_volumes(parts, name)]
