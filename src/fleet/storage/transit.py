"""The folders in a guest's folders that hold a snapshot on its way from or to the node.

Each disk has its files in its own pool. The folder in the default pool is made first and removed last. It names the
other pools, so a clean-up never asks a pool that has nothing to do with the guest.
"""

import shutil
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from uuid import uuid4

from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import file_errors
from fleet.storage.files import files_in
from fleet.storage.guests import GuestStorage
from fleet.storage.markers import marker_key

_PREFIX: Final = "snapshot-"
_POOL_SUFFIX: Final = ".pool"


@dataclass(frozen=True, slots=True)
class TransitFolders:
    storage: GuestStorage
    uuid: str

    def folder(self, pool: str = DEFAULT_POOL) -> Path:
        """Each node has its own, so a host that returns to shared storage does not clean up another's work."""
        return self.storage.volumes(self.uuid, pool).folder / (_PREFIX + marker_key(self.storage.node))

    def begin(self, pools: Iterable[str]) -> None:
        """Make the folders. The guest is on this node now, so the files of other nodes are of no use."""
        for pool, volumes in self.storage.online(self.uuid, [DEFAULT_POOL, *pools]).items():
            if pool != DEFAULT_POOL:
                self._note_of(pool).touch()
            volumes.discard_taken_in()
            for old in files_in(volumes.folder, f"{_PREFIX}*"):
                shutil.rmtree(old)
            self.folder(pool).mkdir(parents=True)
            for passage in (volumes.folder, self.folder(pool)):
                passage.chmod(0o711)  # QEMU runs as another user

    def new_path(self, suffix: str, pool: str = DEFAULT_POOL) -> Path:
        """Each attempt has its own names, so a stalled worker never takes a newer, incomplete file for finished."""
        return self.folder(pool) / (uuid4().hex + suffix)

    def offline_pools(self) -> set[str]:
        return {pool for pool in self._further_pools() if not self.storage.pools.is_online(pool)}

    def remove(self) -> None:
        """The files in an offline pool stay for a later call."""
        offline = self.offline_pools()
        with file_errors("the temporary files of a snapshot cannot be removed", transient=True):
            for pool in self._further_pools() - offline:
                self.storage.volumes(self.uuid, pool).discard_taken_in(self.folder(pool))
                with suppress(FileNotFoundError):
                    shutil.rmtree(self.folder(pool))
                with suppress(OSError):  # it is empty only if the guest has no disk in this pool
                    self.folder(pool).parent.rmdir()
            if offline:
                for path in set(files_in(self.folder())) - {self._note_of(pool) for pool in offline}:
                    path.unlink(missing_ok=True)
            else:
                with suppress(FileNotFoundError):
                    shutil.rmtree(self.folder())

    def _further_pools(self) -> set[str]:
        with file_errors("the temporary files of a snapshot cannot be read", transient=True):
            return {note.stem for note in files_in(self.folder(), f"*{_POOL_SUFFIX}")}

    def _note_of(self, pool: str) -> Path:
        return self.folder() / (pool + _POOL_SUFFIX)
