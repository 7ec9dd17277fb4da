"""For each kind of pool, what `test_pool.py` needs beside the interface."""

import fcntl
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Protocol

from fleet.model.disks import DEFAULT_POOL
from fleet.model.pool_setting import PoolLocation
from fleet.storage.pool import Pool
from fleet.storage.pools import Pools, make_pool_of_fixed_size
from fleet.storage.volume import Volume


class PoolKind(Protocol):
    def open(self) -> Pool:
        """Return the pool as another process would see it. It is online, and empty at first."""

    def qemu_name(self, volume: Volume) -> str:
        """Name the volume on the command line of qemu-img."""

    def in_use(self, volume: Volume) -> AbstractContextManager[None]:
        """Hold the volume as a guest does."""

    def unreachable(self) -> AbstractContextManager[None]: ...


class DirectoryKind:
    def __init__(self, folder: Path, name: str) -> None:
        self._name = name
        self._folder = folder / name
        self._locations = {pool: PoolLocation(str(folder / pool), f"nfs-{pool}") for pool in (DEFAULT_POOL, name)}
        (folder / DEFAULT_POOL).mkdir()
        if name != DEFAULT_POOL:
            make_pool_of_fixed_size(name, self._folder, 100)

    def open(self) -> Pool:
        return Pools(self._locations, notes=str(self._folder.parent))[self._name]

    def qemu_name(self, volume: Volume) -> str:
        return volume.location

    @contextmanager
    def in_use(self, volume: Volume) -> Iterator[None]:
        with Path(volume.location).open("rb") as file:
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, 100, 1, 0))
            yield

    @contextmanager
    def unreachable(self) -> Iterator[None]:
        hidden = self._folder.rename(self._folder.with_suffix(".hidden"))
        yield
        hidden.rename(self._folder)


KINDS: dict[str, Callable[[Path], PoolKind]] = {
    "default directory": partial(DirectoryKind, name=DEFAULT_POOL),
    "further directory": partial(DirectoryKind, name="bulk"),
}
