"""The images UUID.restore-KEY.ROLE.PART of a restore.

| ROLE       | is                                                                              |
|------------|---------------------------------------------------------------------------------|
| `draft`    | a record or the UEFI variables, while they are written                          |
| `record`   | a record                                                                        |
| `new`      | a staged part                                                                   |
| `old`      | a disk that made way for its staged part; it returns unless that took its place |
| `obsolete` | a disk that the guest no longer needs                                           |

A rename replaces no image, so an install is two renames. Only `remove` deletes a disk, because a killed deletion
would change the disk's version. So can a kill inside a rename: the disk then counts as written and stays, and the
next attempt restores it anew.
"""

import errno
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from uuid import uuid4

from fleet.storage.files import is_present, make_folder, rename_durably
from fleet.storage.firmware_state import has_header
from fleet.storage.home import TPM_STATE, VARIABLES
from fleet.storage.pool import STAGING_PREFIX, Staging
from fleet.storage.rbd import variables
from fleet.storage.rbd.commands import side_by_side
from fleet.storage.rbd.names import RECEIPT
from fleet.storage.rbd.parts import Parts

_DRAFT: Final = "draft"
_RECORD: Final = "record"
_NEW: Final = "new"
_OLD: Final = "old"
_OBSOLETE: Final = "obsolete"


@dataclass(frozen=True, slots=True)
class StagedImages(Staging):
    guest: Parts
    guest_folder: Path
    name: str

    def exists(self) -> bool:
        return bool(self.guest.listed(f"{self.name}."))

    def begin(self, record: str, content: bytes) -> None:
        if self.exists():
            raise OSError(errno.EEXIST, "the restore has begun already", self.name)
        self.guest.images.write(self.guest.name(self._staged(_DRAFT, record)), content)
        self.guest.rename(self._staged(_DRAFT, record), self._staged(_RECORD, record))

    def read_record(self, record: str) -> bytes | None:
        if self._staged(_RECORD, record) not in self.guest.listed():
            return None
        name = self.guest.name(self._staged(_RECORD, record))
        try:
            return self.guest.images.read(name)
        except FileNotFoundError:
            if name not in self.guest.images.names(anew=True):  # another worker may have committed it just now
                raise
            return None  # its removal was killed

    def rename_record(self, record: str, new_name: str) -> None:
        if self._staged(_RECORD, record) not in self.guest.listed(anew=True):
            raise OSError(errno.ENOENT, f"the restore has no record {record}", self.name)
        self.guest.rename(self._staged(_RECORD, record), self._staged(_RECORD, new_name))

    def add(self, part: str, location: str) -> None:
        if part != VARIABLES:
            self.guest.images.rename(self.guest.images.name_at(location), self.guest.name(self._staged(_NEW, part)))
            return
        content = Path(location).read_bytes()
        variables.write_packed(self.guest, self._staged(_DRAFT, part), content)
        if not has_header(content):  # else QEMU cannot use the file, and the node unpacks the pool's copy
            make_folder(self._local_folder)
            rename_durably(Path(location), self._local_folder / VARIABLES)
        self.guest.rename(self._staged(_DRAFT, part), self._staged(_NEW, part))

    def has(self, part: str) -> bool:
        return self._staged(_NEW, part) in self.guest.listed()

    def install(self, part: str) -> None:
        present = self.guest.listed(anew=True)
        if self._staged(_NEW, part) not in present:
            return
        if part == VARIABLES:
            self._install_local_variables()
            variables.publish(self.guest, self._staged(_NEW, part), present)
            return
        if self._current(part) in present:
            self.guest.rename(self._current(part), self._staged(_OLD, part))
        self.guest.rename(self._staged(_NEW, part), self._current(part))

    def current_version(self, part: str) -> int | None:
        """The variables have no version: their copy can be saved long after the guest has written them."""
        if self._current(part) not in self.guest.listed():
            return None
        return self.guest.images.locked_at_us(self.guest.name(self._current(part)))

    def delete_current(self, part: str) -> None:
        if part == VARIABLES:
            (self.guest_folder / VARIABLES).unlink(missing_ok=True)
            (self.guest_folder / TPM_STATE).unlink(missing_ok=True)
            variables.delete(self.guest)
        elif self._current(part) in self.guest.listed(anew=True):
            self.guest.rename(self._current(part), self._staged(_OBSOLETE, part))

    def leave_receipt(self, outcome: str) -> None:
        self.guest.images.touch(self.guest.name(self._receipt(outcome)))

    def has_receipt(self, outcome: str) -> bool:
        return self._receipt(outcome) in self.guest.listed()

    def remove(self) -> None:
        present = self.guest.listed(anew=True)
        staged = {part for part in present if part.startswith(f"{self.name}.")}
        records = {part for part in staged if part.startswith(self._staged(_RECORD, ""))}
        self.guest.remove(records)  # first, so that a stalled worker cannot commit a part of the restore
        for part in sorted(staged):
            original = displaced_part(part)
            if original is not None and original not in present:
                self.guest.rename(part, original)
                staged.remove(part)
        with suppress(FileNotFoundError):
            shutil.rmtree(self._local_folder)
        side_by_side(self._remove_part, staged - records)

    def _remove_part(self, part: str) -> None:
        _, role, original = part.split(".", 2)
        if role in {_OLD, _OBSOLETE}:
            self.guest.remove_replaced(part, original)
        else:
            self.guest.remove([part])

    def _install_local_variables(self) -> None:
        """Only the node that began the restore has the new file. Any other node will read the pool's copy."""
        (self.guest_folder / TPM_STATE).unlink(missing_ok=True)
        if not is_present(self._local_folder / VARIABLES):
            (self.guest_folder / VARIABLES).unlink(missing_ok=True)
            return
        link = self._local_folder / f"{uuid4()}.new"  # the staged file stays, for a repeat
        link.hardlink_to(self._local_folder / VARIABLES)
        rename_durably(link, self.guest_folder / VARIABLES)

    def _current(self, part: str) -> str:
        """A volume's `basename` is the whole name of its image."""
        return part.removeprefix(self.guest.basename(""))

    def _staged(self, role: str, part: str) -> str:
        return f"{self.name}.{role}.{self._current(part)}"

    def _receipt(self, outcome: str) -> str:
        return f"{RECEIPT}{self.name}.{outcome}"

    @property
    def _local_folder(self) -> Path:
        return self.guest_folder / self.name


def displaced_part(part: str) -> str | None:
    """Return the part that this part was before an install made way. None: it has another role."""
    staging, _, rest = part.partition(".")
    role, _, original = rest.partition(".")
    return original if staging.startswith(STAGING_PREFIX) and role == _OLD else None
