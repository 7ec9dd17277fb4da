"""The folder POOL/UUID/restore-…, which holds the new files of a restore under their final names."""

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from fleet.storage.directory.removal import remove_or_set_aside
from fleet.storage.files import files_in, is_present, rename_durably, sync_folder
from fleet.storage.pool import Staging
from fleet.telemetry import get_logger

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class StagingFolder(Staging):
    path: Path

    def exists(self) -> bool:
        return is_present(self.path)

    def begin(self, record: str, content: bytes) -> None:
        self.path.mkdir()
        sync_folder(self._guest_folder)
        sync_folder(self._guest_folder.parent)  # the guest's folder may be new too
        temporary = self.path / "intent.new"
        with temporary.open("xb") as file:
            file.write(content)
            file.flush()
            os.fsync(file)
        rename_durably(temporary, self.path / record)

    def read_record(self, record: str) -> bytes | None:
        # Listing makes an NFS client ask its server; the look-up of one name may be answered from its cache.
        return (self.path / record).read_bytes() if files_in(self.path, record) else None

    def rename_record(self, record: str, new_name: str) -> None:
        rename_durably(self.path / record, self.path / new_name)

    def add(self, part: str, location: str) -> None:
        rename_durably(Path(location), self.path / part)

    def has(self, part: str) -> bool:
        return is_present(self.path / part)

    def install(self, part: str) -> None:
        if self.has(part):
            rename_durably(self.path / part, self._guest_folder / part)

    def current_version(self, part: str) -> int | None:
        try:
            return (self._guest_folder / part).stat().st_mtime_ns
        except FileNotFoundError:
            return None

    def delete_current(self, part: str) -> None:
        try:
            (self._guest_folder / part).unlink(missing_ok=True)
        except PermissionError as error:  # it cannot be renamed either, so it stays until the guest's folder goes
            _log.warning("disk.undeletable", instance_id=self._guest_folder.name, path=part, reason=str(error))
        sync_folder(self._guest_folder)

    def leave_receipt(self, outcome: str) -> None:
        self._receipt(outcome).touch()
        sync_folder(self._guest_folder)

    def has_receipt(self, outcome: str) -> bool:
        return self._receipt(outcome) in files_in(self._guest_folder)

    def remove(self) -> None:
        remove_or_set_aside(self.path, self._guest_folder)
        with suppress(OSError):  # it is empty only if the guest has no disk in this pool
            self._guest_folder.rmdir()

    def _receipt(self, outcome: str) -> Path:
        return self._guest_folder / f".{self.path.name}.{outcome}"

    @property
    def _guest_folder(self) -> Path:
        return self.path.parent
