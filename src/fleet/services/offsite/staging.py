"""Brings files from a set into a store. They arrive in a hidden folder of the same file system, and are renamed."""

import fcntl
import os
import shutil
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from fleet.model.base.units import MIB
from fleet.model.errors import Conflict
from fleet.services.disk_snapshots.store import HIDDEN_MARK
from fleet.services.offsite.index import Files, paths_of
from fleet.services.offsite.restic import Restic
from fleet.services.offsite.sets import OffsiteSet
from fleet.storage.files import fresh, rename_durably, sync_folder

FOLDER: Final = ".offsite"


class Staging:
    def __init__(self, restic: Restic, offsite_set: OffsiteSet, store_folder: Path) -> None:
        self._restic = restic
        self._set = offsite_set
        self._store_folder = store_folder
        self._folder = store_folder / FOLDER

    @contextmanager
    def locked(self) -> Iterator[None]:
        """A crash leaves the hidden folder, which the next user of the lock removes."""
        try:
            with (self._store_folder / f"{FOLDER}-lock").open("ab") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    problem = f"another command is bringing files back into {self._store_folder}"
                    raise Conflict(f"{problem}; wait until it has ended", state="busy") from None
                try:
                    yield
                finally:
                    shutil.rmtree(self._folder, ignore_errors=True)
        except OSError as error:
            raise Conflict(f"{self._store_folder} cannot be written: {error}", state="store_unusable") from None

    def require_space(self, needed_bytes: int) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)
        free_bytes = shutil.disk_usage(self._store_folder).free
        if needed_bytes > free_bytes:
            figures = f"{free_bytes // MIB} MiB free, and the files need {needed_bytes // MIB} MiB"
            raise Conflict(f"{self._store_folder} has {figures}; is its file system mounted?", state="store_full")

    def bring_file(self, source: Path, target: Path) -> None:
        self._restore([source])
        rename_durably(self._staged(source), target)

    def bring_folders(self, files: Files, source_folder: Path, visible: Collection[str]) -> None:
        """Add these files to the snapshots' folders. A new folder that is not `visible` is only an ancestor."""
        self._restore(paths_of(files, source_folder))
        for uuid, names in files.items():
            staged = self._staged(source_folder / uuid)
            target = fresh(self._store_folder / uuid)
            if target.is_dir():
                for name in names:
                    rename_durably(staged / name, target / name)
                continue
            if uuid not in visible:
                (staged / HIDDEN_MARK).touch()
                self._give_to_store(staged / HIDDEN_MARK)
            self._give_to_store(staged)
            sync_folder(staged)
            rename_durably(staged, target)

    def _restore(self, paths: Collection[Path]) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)
        self._folder.mkdir(mode=0o700)
        self._restic.restore(self._set.restic_id, map(str, paths), self._folder)
        for path in paths:
            staged = self._staged(path)
            if not staged.is_file():
                raise Conflict(f"set {self._set.name} lacks the file {path}", state="missing")
            self._give_to_store(staged)
            with staged.open("rb") as file:
                os.fsync(file.fileno())

    def _staged(self, path: Path) -> Path:
        return self._folder / path.relative_to("/")

    def _give_to_store(self, path: Path) -> None:
        """restic restores the owner's number, which may differ on a new host."""
        owner = self._store_folder.stat()
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
