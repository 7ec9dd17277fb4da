"""The folders of a node's storage pools, and whether each can be used now.

`default` follows the rules of `storage/mounted_folder.py`. A further pool is offline if

- its folder does not answer in time, or gives an error,
- its folder lacks its marker, as an empty mount point does, or
- it is on the file system of `default`, or of a pool with an older marker.

An offline pool says nothing about its files: none of them may be taken for absent.
"""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Final, Self
from uuid import uuid4

from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.input_errors import shown
from fleet.model.storage.pool_setting import PoolLocation
from fleet.storage.mounted_folder import ANSWER_SECONDS, MountedFolder
from fleet.storage.pool import NO_ANSWER
from fleet.sysfs.mounts import device_of
from fleet.time_limit import TimeLimit

MARKER_FILE: Final = "fleet-pool.json"
COMPARE_SECONDS: Final = 1.0  # a pool that begins to hang delays the check of another this long, once


@dataclass(frozen=True, slots=True)
class PoolMarker:
    pool: str
    marked_at: float = 0.0
    fixed_size_gb: int | None = None  # in the trial, this stands for a file system of the pool's own

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Raises OSError, also for a damaged marker."""
        try:
            fields = json.loads((folder / MARKER_FILE).read_bytes())
            size_gb = fields.get("fixed_size_gb")
            return cls(str(fields["pool"]), float(fields["marked_at"]), None if size_gb is None else int(size_gb))
        except (ArithmeticError, AttributeError, KeyError, TypeError, ValueError) as error:
            raise OSError(f"its marker {MARKER_FILE} is damaged") from error

    def write(self, folder: Path) -> None:
        temporary = folder / f".{uuid4()}.new"  # several nodes may mark a shared folder at once
        try:
            with temporary.open("x") as file:
                os.fchmod(file.fileno(), 0o644)
                print(json.dumps(asdict(self)), file=file, flush=True)
                os.fsync(file)
            temporary.replace(folder / MARKER_FILE)
        finally:
            temporary.unlink(missing_ok=True)


class PoolFolders:
    """Any thread may use it. `notes` is a local folder, as for `MountedFolder`."""

    def __init__(self, locations: Mapping[str, PoolLocation], *, notes: str) -> None:
        further = tuple(name for name in locations if name != DEFAULT_POOL)
        self.names = (DEFAULT_POOL, *further)
        self.locations = locations
        self.notes = Path(notes)
        default = locations[DEFAULT_POOL]
        self._default = MountedFolder(default.path, shared_as=default.storage, notes=notes)
        self._answer_limits = {name: TimeLimit(ANSWER_SECONDS) for name in further}
        self._compare_limits = {name: TimeLimit(COMPARE_SECONDS) for name in self.names}

    def path_of(self, name: str) -> Path:
        return Path(self.locations[name].path)

    def is_shared(self, name: str) -> bool:
        return bool(self.locations[name].storage)

    def require_online(self, name: str) -> None:
        """Raises StorageOffline. This writes nothing to the pool."""
        if name == DEFAULT_POOL:
            self._default.require_online()
        else:
            self.valid_marker(name)

    def valid_marker(self, name: str) -> PoolMarker:
        """Return the marker of a further pool that is online. Raises StorageOffline."""
        folder = self.path_of(name)

        def examine() -> tuple[PoolMarker, str]:
            os.statvfs(folder)  # an NFS client may answer the other calls from its cache
            return PoolMarker.read(folder), device_of(str(folder))

        try:
            marker, device = self._answer_limits[name].run(examine)
        except TimeoutError as error:
            raise self.offline(name, NO_ANSWER) from error
        except FileNotFoundError as error:
            remedy = f"mount it, or if it is new, run `fleet node mark-pool {name}`"
            raise self.offline(name, f"is not mounted, or has no marker; {remedy}") from error
        except OSError as error:
            raise self.offline(name, f"cannot be used: {error.strerror or error}") from error
        if marker.pool != name:
            raise self.offline(name, f"has the marker of pool {shown(marker.pool)}; check what is mounted there")
        self.require_own_file_system(marker, device)
        return marker

    def require_own_file_system(self, marker: PoolMarker, device: str) -> None:
        """Raises StorageOffline. The older pool keeps the device, so a wrong new pool takes no other offline."""
        if marker.fixed_size_gb is not None:
            return
        for other in self.names:
            with suppress(OSError):  # then the other pool is offline, and counts no space
                if other != marker.pool and self._compare_limits[other].run(
                    partial(self._precedes, other, marker, device)
                ):
                    raise self.offline(
                        marker.pool, f"shares the file system of pool {other}; mount one of its own there"
                    )

    def offline(self, name: str, cause: str) -> StorageOffline:
        return StorageOffline(f"pool {name} at {self.path_of(name)} {cause}")

    def _precedes(self, other: str, marker: PoolMarker, device: str) -> bool:
        folder = self.path_of(other)
        if device_of(str(folder)) != device:
            return False
        if other == DEFAULT_POOL:
            return True
        other_marker = PoolMarker.read(folder)
        return other_marker.pool == other and (other_marker.marked_at, other) < (marker.marked_at, marker.pool)
