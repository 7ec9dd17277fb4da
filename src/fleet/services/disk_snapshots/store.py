"""The files of disk snapshots in `SNAPSHOTS_PATH`. Processes and hosts share the folder without locks.

| path                         | holds                                                                       |
|------------------------------|-----------------------------------------------------------------------------|
| `UUID/`                      | a complete snapshot: `manifest.json`, and a file for each part              |
| `UUID/deleted`               | nothing; the snapshot is hidden, and keeps only the files that others need  |
| `incoming/UUID.PART.SHA256`  | a finished upload                                                           |
| `incoming/UUID.UPLOAD.PART`  | an unfinished upload                                                        |
| `incoming/UUID.RANDOM`       | a folder that is being completed or removed                                 |
| `hosts/MARKER`               | an empty file of each control host (`sharing.py`)                           |

A snapshot's folder appears and disappears with one rename, so no crash leaves half of one outside `incoming`.
A name that another host may have made is looked up through `fresh`. Listing a folder has the same effect.
"""

import errno
import hashlib
import math
import os
import re
import secrets
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final, Literal, Self

from pydantic import BaseModel, ValidationError

from fleet.config import Settings
from fleet.model.base.units import GIB, MIB
from fleet.model.errors import Conflict
from fleet.model.image import Image
from fleet.model.snapshots.disk_snapshot import Content, Damage, DiskSnapshot
from fleet.model.snapshots.saved_guest import SavedGuest
from fleet.storage.files import fresh, fresh_size, rename_durably

MANIFEST: Final = "manifest.json"
FORMAT_MAX: Final = 5  # of the manifests that this release can read
HIDDEN_MARK: Final = "deleted"
SYNCED_BYTES: Final = 256 * MIB  # an upload is synced in steps, so that its end need not wait for gigabytes
_UUID: Final = re.compile(r"[0-9a-f-]{36}")


class Manifest(BaseModel):
    """Enough to put a snapshot into an empty ledger. Every later release must be able to read it."""

    format: Literal[1, 2, 3, 4, 5] = 1  # stored(0.5.0): its increments have 3 or 4
    snapshot: DiskSnapshot
    image: Image | None
    guest: SavedGuest | None = None  # stored(0.4.0): its manifests have none

    @classmethod
    def of(cls, snapshot: DiskSnapshot, image: Image | None, guest: SavedGuest | None = None) -> Self:
        """Choose the lowest format that has all that matters, because the store outlasts a rollback.

        | format | adds               | is read since |
        |--------|--------------------|---------------|
        | 1      |                    | 0.2.0         |
        | 2      | data disks         | 0.3.0         |
        | 3      | increments         | 0.5.0         |
        | 4      | the state of a TPM | 0.5.0         |
        | 5      | marked increments  | 0.6.0         |
        """
        if snapshot.has_increments:
            return cls(format=5, snapshot=snapshot, image=image, guest=guest)
        if guest is not None and guest.had_tpm:
            return cls(format=4, snapshot=snapshot, image=image, guest=guest)
        return cls(format=2 if snapshot.holds_data_disks else 1, snapshot=snapshot, image=image, guest=guest)


def _write_manifest(path: Path, manifest: Manifest) -> None:
    with path.open("w", encoding="utf-8") as file:
        file.write(manifest.model_dump_json(indent=2) + "\n")
        file.flush()
        os.fsync(file.fileno())


@contextmanager
def store_errors() -> Iterator[None]:
    """Tenants read the message, so it has no paths."""
    try:
        yield
    except OSError as error:
        if error.errno in {errno.ENOSPC, errno.EDQUOT}:
            raise Conflict(f"the snapshot store is full: {error.strerror}", state="store_full") from error
        raise Conflict(f"SNAPSHOTS_PATH cannot be used: {error.strerror}", state="store_unusable") from error


class DiskSnapshotStore:
    def __init__(self, settings: Settings) -> None:
        self.folder = Path(settings.snapshots_path)
        self._incoming = self.folder / "incoming"
        self._hosts = self.folder / "hosts"
        self._reservation_bytes = int(settings.snapshots_reservation_gb * GIB)

    @store_errors()
    def put_marker(self, marker: str) -> None:
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._incoming.mkdir(exist_ok=True)
        self._hosts.mkdir(exist_ok=True)
        (self._hosts / marker).touch()

    @store_errors()
    def has_marker(self, marker: str) -> bool:
        return fresh(self._hosts / marker).exists()

    @store_errors()
    def free_bytes(self) -> int:
        """Return the space beyond the reservation."""
        return max(0, shutil.disk_usage(self.folder).free - self._reservation_bytes)

    def require_space(self, needed_bytes: int) -> int:
        """Return the free bytes. Raise Conflict if there are none, or too few."""
        free_bytes = self.free_bytes()
        if free_bytes >= max(1, needed_bytes):
            return free_bytes
        free = f"{free_bytes // MIB} MiB are free beyond SNAPSHOTS_RESERVATION_GB"
        needed = f", and at least {math.ceil(needed_bytes / MIB)} MiB are needed" if needed_bytes else ""
        raise Conflict(
            f"the snapshot store is full: {free}{needed}; delete snapshots, or enlarge it",
            state="store_full",
            free_bytes=free_bytes,
            needed_bytes=needed_bytes or None,
        )

    @store_errors()
    def has(self, uuid: str) -> bool:
        return self._folder_of(uuid).is_dir()

    @store_errors()
    def uuids(self) -> set[str]:
        """Return the complete snapshots."""
        with suppress(FileNotFoundError):
            return {path.name for path in self.folder.iterdir() if _UUID.fullmatch(path.name)}
        return set()

    @store_errors()
    def manifest(self, uuid: str) -> Manifest:
        try:
            manifest = Manifest.model_validate_json((self._folder_of(uuid) / MANIFEST).read_bytes())
        except (FileNotFoundError, ValidationError):
            raise Conflict(f"its {MANIFEST} is missing or damaged", state="damaged") from None
        if manifest.snapshot.uuid != uuid:
            raise Conflict(f"its {MANIFEST} describes snapshot {manifest.snapshot.uuid}", state="damaged")
        return manifest

    @store_errors()
    def open(self, snapshot: DiskSnapshot, part: str) -> BinaryIO:
        """Only the size is checked here. The node or client that receives the file compares its SHA-256."""
        name = snapshot.file_name(part)
        owner = f"snapshot {snapshot.name} ({snapshot.uuid})"
        try:
            file = (self._folder_of(snapshot.uuid) / name).open("rb")
        except FileNotFoundError:
            problem = f"the file {name} of {owner} is not in SNAPSHOTS_PATH of this control host"
            raise Conflict(f"{problem}; all control hosts must share that folder", state="missing") from None
        size_bytes = os.fstat(file.fileno()).st_size
        expected_bytes = snapshot.contents[part].size_bytes
        if size_bytes != expected_bytes:
            file.close()
            problem = f"{owner} is damaged: {name} has {size_bytes} bytes instead of {expected_bytes}"
            raise Conflict(problem, state="damaged")
        return file

    def path_of(self, snapshot: DiskSnapshot, part: str) -> Path:
        return fresh(self._folder_of(snapshot.uuid) / snapshot.file_name(part))

    @store_errors()
    def evident_damage(self, snapshot: DiskSnapshot, part: str) -> Damage | None:
        """Return what is wrong with a file, as far as that shows without reading it."""
        try:
            size_bytes = fresh_size(self.path_of(snapshot, part))
        except (FileNotFoundError, NotADirectoryError):
            return Damage.MISSING
        except PermissionError:  # as for a folder that root has copied back
            return Damage.UNREADABLE
        return None if size_bytes == snapshot.contents[part].size_bytes else Damage.WRONG_SIZE

    @store_errors()
    def mark_hidden(self, uuid: str) -> None:
        """The manifest never changes, and without this mark a rebuild of the ledger would list the snapshot again."""
        with suppress(FileNotFoundError):  # it has just been removed
            (self._folder_of(uuid) / HIDDEN_MARK).touch()

    @store_errors()
    def is_marked_hidden(self, uuid: str) -> bool:
        with suppress(PermissionError):  # `evident_damage` reports that
            return fresh(self._folder_of(uuid) / HIDDEN_MARK).exists()
        return False

    @store_errors()
    def remove_parts(self, snapshot: DiskSnapshot, parts: Iterable[str]) -> None:
        for part in parts:
            self.path_of(snapshot, part).unlink(missing_ok=True)

    @store_errors()
    def replace_manifest(self, manifest: Manifest) -> None:
        """The damaged one stays beside it."""
        path = self._folder_of(manifest.snapshot.uuid) / MANIFEST
        with suppress(FileNotFoundError):
            path.rename(path.with_suffix(".damaged"))
        _write_manifest(path, manifest)

    def upload_path(self, uuid: str, part: str, sha256: str) -> Path:
        return fresh(self._incoming / f"{uuid}.{part}.{sha256}")

    def finished_upload(self, uuid: str, part: str) -> Path | None:
        return next(self._incoming.glob(f"{uuid}.{part}.{'?' * 64}"), None)

    def unfinished_path(self, uuid: str, upload: str, part: str) -> Path:
        return self._incoming / f"{uuid}.{upload}.{part}"

    def temporary_path(self, uuid: str) -> Path:
        return self._incoming / f"{uuid}.{secrets.token_hex(8)}"

    @store_errors()
    def publish(self, manifest: Manifest) -> None:
        """Make the finished uploads a complete snapshot. This fails if it is one already."""
        uuid = manifest.snapshot.uuid
        temporary = self.temporary_path(uuid)
        temporary.mkdir()
        _write_manifest(temporary / MANIFEST, manifest)
        for part, content in manifest.snapshot.contents.items():
            rename_durably(self.upload_path(uuid, part, content.sha256), temporary / manifest.snapshot.file_name(part))
        rename_durably(temporary, self.folder / uuid)

    @store_errors()
    def remove(self, uuid: str) -> None:
        with suppress(FileNotFoundError):
            self._incoming.mkdir(exist_ok=True)  # a store from a backup may lack it
            self._folder_of(uuid).rename(self.temporary_path(uuid))
        self.remove_incoming(uuid)

    @store_errors()
    def incoming_uuids(self) -> set[str]:
        prefixes = {path.name.partition(".")[0] for path in self._incoming.iterdir()}
        return set(filter(_UUID.fullmatch, prefixes))

    @store_errors()
    def remove_incoming(self, uuid: str) -> None:
        for path in self._incoming.glob(f"{uuid}.*"):
            if path.is_dir():
                shutil.rmtree(path, ignore_errors=True)  # another process may be removing it too
            else:
                path.unlink(missing_ok=True)

    @store_errors()
    def remove_uploads(self, uuid: str, part: str, sha256: str) -> None:
        """The finished one goes last, because another may finish meanwhile."""
        for path in self._incoming.glob(f"{uuid}.*.{part}"):
            path.unlink(missing_ok=True)
        self.upload_path(uuid, part, sha256).unlink(missing_ok=True)

    def _folder_of(self, uuid: str) -> Path:
        return fresh(self.folder / uuid)


class Upload:
    """One incoming file, which is hashed as it is written. `close` deletes it unless `finish` has succeeded."""

    @store_errors()
    def __init__(self, store: DiskSnapshotStore, uuid: str, part: str, reserved: Content) -> None:
        store.require_space(reserved.size_bytes)
        self._store = store
        self._uuid = uuid
        self._part = part
        self._size_bytes = reserved.size_bytes
        self._sha256 = reserved.sha256
        self._written_bytes = 0
        self._synced_bytes = 0
        self._digest = hashlib.sha256()
        self._path = Path(f"{store.temporary_path(uuid)}.{part}")
        self._file = self._path.open("xb")

    @store_errors()
    def write(self, piece: bytes) -> None:
        if self._written_bytes + len(piece) > self._size_bytes:
            raise Conflict(f"the upload is longer than the {self._size_bytes} bytes that it has reserved")
        self._store.require_space(len(piece))  # others write there too
        self._file.write(piece)
        self._digest.update(piece)
        self._written_bytes += len(piece)
        if self._written_bytes - self._synced_bytes >= SYNCED_BYTES:
            self._sync()

    @store_errors()
    def finish(self) -> Content:
        if self._written_bytes != self._size_bytes:
            raise Conflict(f"the upload ended after {self._written_bytes} of {self._size_bytes} bytes")
        self._sync()
        sha256 = self._digest.hexdigest()
        if sha256 != self._sha256:
            raise Conflict(f"the upload has the SHA-256 {sha256}, not {self._sha256}; send it again", state="damaged")
        self._path.rename(self._store.upload_path(self._uuid, self._part, sha256))
        return Content(self._size_bytes, sha256)

    @store_errors()
    def close(self) -> None:
        with suppress(OSError):  # after a failed write, the buffer cannot be flushed either
            self._file.close()
        self._path.unlink(missing_ok=True)

    def _sync(self) -> None:
        self._file.flush()
        os.fsync(self._file.fileno())
        self._synced_bytes = self._written_bytes
