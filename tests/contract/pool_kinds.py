"""For each kind of pool, what `test_pool.py` needs beside the interface."""

import fcntl
import os
import secrets
import shutil
import struct
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Protocol

from fleet.model.config.machine_config import NodeKeys
from fleet.model.disks import DEFAULT_POOL
from fleet.model.storage.pool_setting import PoolLocation, RbdLocation
from fleet.storage.pool import Pool
from fleet.storage.pools import Pools, make_pool_of_fixed_size
from fleet.storage.volume import Volume
from tests.support.storage.ceph import Ceph
from tests.support.storage.rbd_images import opened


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


class RbdKind:
    """Each has its own fleet id, so all tests can share a Ceph pool, and have each other's images as strangers."""

    def __init__(self, folder: Path, ceph: Ceph, ceph_pool: str) -> None:
        self.fleet_id = secrets.token_hex(6)
        self._folder = folder
        self._ceph = ceph
        self._key_file = Path(shutil.copy(ceph.key_file, folder))
        self._locations = {DEFAULT_POOL: PoolLocation(str(folder), ""), "vms": RbdLocation(ceph_pool, "ceph", None)}

    def open(self) -> Pool:
        keys = NodeKeys(
            ceph_config_file=str(self._ceph.config_file), ceph_key_file=str(self._key_file), ceph_fleet_id=self.fleet_id
        )
        node_folder = self._folder / secrets.token_hex(4)
        return Pools(self._locations, notes=str(node_folder), keys=keys)["vms"]

    def qemu_name(self, volume: Volume) -> str:
        return self._ceph.qemu_name(volume.location)

    def in_use(self, volume: Volume) -> AbstractContextManager[None]:
        return opened(self.qemu_name(volume))

    @contextmanager
    def unreachable(self) -> Iterator[None]:
        shutil.copy(self._ceph.blocklist_key_file, self._key_file)
        yield
        shutil.copy(self._ceph.key_file, self._key_file)
