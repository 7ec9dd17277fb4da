"""The storage pools of a node. Only this file knows which kinds there are."""

from collections.abc import Mapping
from pathlib import Path
from typing import Self

from fleet.config import Settings
from fleet.model.base.units import GIB
from fleet.model.config.machine_config import NodeKeys
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.storage.pool_setting import Location, PoolLocation, RbdLocation
from fleet.storage.blocklist import Blocklist
from fleet.storage.directory.folders import PoolFolders, PoolMarker
from fleet.storage.directory.pool import DirectoryPool
from fleet.storage.directory.volumes import DirectoryVolumes
from fleet.storage.pool import GuestVolumes, Pool
from fleet.storage.rbd.blocklist import CephBlocklist
from fleet.storage.rbd.commands import Ceph
from fleet.storage.rbd.pool import RbdPool


class Pools:
    """Any thread may use it. In the local folder `notes`, a pool remembers what it must know while it is offline."""

    def __init__(
        self, locations: Mapping[str, Location], *, notes: str, reserved_bytes: int = 0, keys: NodeKeys | None = None
    ) -> None:
        """An RBD pool needs the `keys` for Ceph."""
        self.further = tuple(name for name in locations if name != DEFAULT_POOL)
        self.names = (DEFAULT_POOL, *self.further)
        self.reserved_bytes = reserved_bytes  # to keep free in each pool
        paths = {name: location for name, location in locations.items() if isinstance(location, PoolLocation)}
        folders = PoolFolders(paths, notes=notes)
        self._pools: dict[str, Pool] = {name: DirectoryPool(name, folders) for name in paths}
        for name, location in locations.items():
            if isinstance(location, RbdLocation):
                assert keys is not None
                ceph = Ceph(config_file=keys.ceph_config_file, user=keys.ceph_user, key_file=keys.ceph_key_file)
                self._pools[name] = RbdPool(name, location, ceph=ceph, fleet_id=keys.ceph_fleet_id, notes=notes)

    @classmethod
    def of(cls, settings: NodeKeys) -> Self:
        return cls(
            {DEFAULT_POOL: settings.default_pool, **settings.node_storage_pools},
            notes=settings.blobs_path,
            reserved_bytes=int(settings.node_disk_reservation_gb * GIB),
            keys=settings,
        )

    def __getitem__(self, name: str) -> Pool:
        """Raises StorageOffline for a pool that is not in the setting: a guest may still have disks there."""
        if name not in self._pools:
            raise StorageOffline(f"pool {name} is not in the node's NODE_STORAGE_POOLS")
        return self._pools[name]

    def is_shared(self, name: str) -> bool:
        return name in self._pools and bool(self._pools[name].storage)

    def network_access(self) -> dict[str, str]:
        return {name: pool.network_access for name, pool in self._pools.items() if pool.network_access}

    def require_online(self, name: str) -> None:
        self[name].require_online()

    def stalled(self) -> list[str]:
        """Return the pools in which QEMU is known to wait. This never blocks."""
        names = []
        for name in self.further:
            try:
                self._pools[name].require_unstalled()
            except StorageOffline:
                names.append(name)
        return names

    def is_online(self, name: str) -> bool:
        try:
            self.require_online(name)
        except StorageOffline:
            return False
        return True


def lockless_pools(settings: NodeKeys) -> frozenset[str]:
    """Return the pools in which no lock keeps a second writer out, so that a silent node must be blocked."""
    return frozenset(name for name, place in settings.node_storage_pools.items() if isinstance(place, RbdLocation))


def blocklist_of(settings: Settings) -> Blocklist | None:
    """For sf-reconciler, which alone can read the key. None: it has no key."""
    if not settings.ceph_blocklist_key_file:
        return None
    ceph = Ceph(
        config_file=settings.ceph_config_file,
        user=settings.ceph_blocklist_user,
        key_file=settings.ceph_blocklist_key_file,
    )
    return CephBlocklist(ceph, settings.ceph_fleet_id)


def volumes_in(folder: Path) -> GuestVolumes:
    """For a short-lived domain, whose disks belong to no pool."""
    return DirectoryVolumes(folder)


def make_pool_of_fixed_size(name: str, folder: Path, size_gb: int) -> None:
    """For a host that cannot mount a file system for the pool."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    PoolMarker(name, fixed_size_gb=size_gb).write(folder)
