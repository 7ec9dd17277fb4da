"""Replacing several files of a guest, all or none, although they lie on several file systems.

A swap has a staging folder of one name in each of the guest's folders. It holds the new files under their final names,
and a copy of the intent. Renaming the first of these copies commits the swap. No file is replaced before all copies are
renamed, so a node that reaches only some of the pools can decide from those. It leaves a receipt there, and a node that
reaches the other pools follows that decision. `hypervisor/libvirt/disks/restore.py` has the steps.
"""

import json
import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

from fleet.model.disks import DEFAULT_POOL, Disk, disks_from_json
from fleet.storage.files import files_in, is_present, rename_durably, sync_folder

STAGING_PREFIX: Final = "restore-"
_PREPARED: Final = "prepared.json"
_COMMITTED: Final = "committed.json"

Modified = Mapping[str, int | None]  # by file name, when it was last written, in ns; None: it did not exist


class Outcome(StrEnum):
    COMPLETED = "completed"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True, kw_only=True)
class Intent:
    disks: tuple[Disk, ...]
    definition: str | None  # of a new domain on these disks; None: there is no domain to change
    replaced: Mapping[str, Modified]  # by pool
    obsolete: Modified  # the files to remove from the default pool


@dataclass(frozen=True, slots=True)
class DiskSwap:
    """Its methods raise OSError. All but `stage` and `commit` can be repeated."""

    name: str
    folders: Mapping[str, Path]  # the guest's, by pool

    def stage(self, intent: Intent, drafts: Mapping[Path, Path]) -> None:
        """`drafts` are durable files, by the path that each will get."""
        for staging in self._default_first():
            staging.mkdir()
            sync_folder(staging.parent)
            sync_folder(staging.parent.parent)  # the guest's folder may be new too
            record = staging / "intent.new"
            with record.open("x") as file:
                json.dump(asdict(intent), file)
                file.flush()
                os.fsync(file)
            rename_durably(record, staging / _PREPARED)
        for path, temporary in drafts.items():
            rename_durably(temporary, self._staged(path))

    def commit(self) -> None:
        """It fails if another worker has removed a part of the swap while this one stalled."""
        for staging in reversed(self._default_first()):  # the order of `remove`, so that it fails at once
            rename_durably(staging / _PREPARED, staging / _COMMITTED)

    def finish_commit(self) -> None:
        for record in self._present(_PREPARED):
            rename_durably(record, record.with_name(_COMMITTED))

    def is_committed(self) -> bool:
        if self._has_receipt(Outcome.ABANDONED):
            return False
        return self._has_receipt(Outcome.COMPLETED) or bool(self._present(_COMMITTED))

    def leave_receipt(self, outcome: Outcome) -> None:
        for folder in self._reached().values():
            (folder / self._receipt(outcome)).touch()
            sync_folder(folder)

    def intent(self) -> Intent | None:
        """None: the swap has only just begun, or is nearly removed."""
        records = self._present(_PREPARED) or self._present(_COMMITTED)
        if not records:
            return None
        fields = json.loads(records[0].read_bytes())
        return Intent(
            disks=disks_from_json(fields["disks"]),
            definition=fields["definition"],
            replaced=fields["replaced"],
            obsolete=fields["obsolete"],
        )

    def replace_files(self, intent: Intent) -> None:
        for path in self._targets(intent):
            if is_present(self._staged(path)):
                rename_durably(self._staged(path), path)

    def remove_obsolete(self, intent: Intent) -> None:
        for path in self._obsolete(intent):
            path.unlink(missing_ok=True)
            sync_folder(path.parent)

    def remove(self) -> None:
        """The commit goes first: with it, a staged file that is missing would pass for one that is in place."""
        for record in self._present(_COMMITTED):
            rename_durably(record, record.with_name(_PREPARED))
        for staging in reversed(self._default_first()):
            with suppress(FileNotFoundError):
                shutil.rmtree(staging)
            with suppress(OSError):  # it is empty only if the guest has no disk in this pool
                staging.parent.rmdir()

    def has_replaced_any(self, intent: Intent) -> bool:
        return not all(is_present(self._staged(path)) for path in self._targets(intent))

    def old_files(self, intent: Intent) -> dict[Path, int | None]:
        """Return the files that the swap has yet to destroy, each with its time in the intent."""
        waiting = {path: time for path, time in self._targets(intent).items() if is_present(self._staged(path))}
        return {path: time for path, time in (waiting | self._obsolete(intent)).items() if is_present(path)}

    def _has_receipt(self, outcome: Outcome) -> bool:
        return any(files_in(folder, self._receipt(outcome)) for folder in self.folders.values())

    def _receipt(self, outcome: Outcome) -> str:
        return f".{self.name}.{outcome}"

    def _targets(self, intent: Intent) -> dict[Path, int | None]:
        return {
            folder / name: time
            for pool, folder in self._reached().items()
            for name, time in intent.replaced[pool].items()
        }

    def _obsolete(self, intent: Intent) -> dict[Path, int | None]:
        folder = self._reached().get(DEFAULT_POOL)
        return {} if folder is None else {folder / name: time for name, time in intent.obsolete.items()}

    def _reached(self) -> dict[str, Path]:
        """On another node, a pool of the same name may be another storage."""
        return {pool: folder for pool, folder in self.folders.items() if is_present(folder / self.name)}

    def _staged(self, path: Path) -> Path:
        return path.parent / self.name / path.name

    def _present(self, record: str) -> list[Path]:
        # Listing makes an NFS client ask its server; the look-up of one name may be answered from its cache.
        return [path for folder in self.folders.values() for path in files_in(folder / self.name, record)]

    def _default_first(self) -> list[Path]:
        """That staging folder leads to the others, also in a pool that the domain does not use yet."""
        pools = sorted(self.folders, key=lambda pool: (pool != DEFAULT_POOL, pool))
        return [self.folders[pool] / self.name for pool in pools]


def swaps_in(folders: Mapping[str, Path]) -> list[DiskSwap]:
    names = {staging.name for folder in folders.values() for staging in files_in(folder, f"{STAGING_PREFIX}*")}
    return [DiskSwap(name, folders) for name in sorted(names)]


def modified_ns(path: Path) -> int | None:
    try:
        return path.stat().st_mtime_ns
    except FileNotFoundError:
        return None
