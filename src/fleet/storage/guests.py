"""What a node's guests have across its pools: a home each, and volumes in each pool that they use."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domains.driver_errors import file_errors
from fleet.model.storage.leftovers import AsideReason
from fleet.storage.home import GuestHome
from fleet.storage.listings import shared_listings
from fleet.storage.markers import Markers
from fleet.storage.pool import GuestVolumes
from fleet.storage.pools import Pools
from fleet.storage.swap import swaps_in
from fleet.storage.volume import Volume


@dataclass(frozen=True, slots=True)
class GuestStorage:
    pools: Pools
    node: str  # its migration URI

    def home(self, uuid: str) -> GuestHome:
        return GuestHome(self.volumes(uuid, DEFAULT_POOL).folder)

    def volumes(self, uuid: str, pool: str) -> GuestVolumes:
        """This does not ask whether the pool is online."""
        return self.pools[pool].volumes(uuid)

    def pool_of(self, uuid: str, volume: Volume) -> str | None:
        return next((pool for pool in self.pools.names if self.volumes(uuid, pool).holds(volume)), None)

    def shares_folder(self, uuid: str, pool: str) -> bool:
        """Whether other nodes see the files in the guest's folder of this pool."""
        return self.pools.is_shared(pool) and self.volumes(uuid, pool).folder_is_in_pool

    def variables_folder(self, uuid: str, disks: Sequence[Disk]) -> Path:
        """Return where the UEFI variables are. `disks` are all that the guest has."""
        root, *_ = disks
        return self.volumes(uuid, root.pool).folder

    def online(self, uuid: str, pools: Iterable[str]) -> dict[str, GuestVolumes]:
        """Return the volumes by pool, or raise StorageOffline. The worker has checked the default pool already."""
        volumes = {pool: self.volumes(uuid, pool) for pool in pools}
        for pool in volumes.keys() - {DEFAULT_POOL}:
            self.pools.require_online(pool)
        return volumes

    def shared(self, uuid: str, pools: Iterable[str]) -> dict[str, GuestVolumes]:
        """Like `online`, for the pools on shared storage."""
        return self.online(uuid, filter(self.pools.is_shared, pools))

    def require_unlocked(self, uuid: str, pools: Iterable[str], name: str | None = None) -> None:
        """Raise DISK_LOCKED if a guest, on any host, uses this disk on shared storage. Without a name: any disk."""
        with file_errors("the guest's folder cannot be used", transient=True):
            for volumes in self.shared(uuid, pools).values():
                volumes.require_unused(name)

    def markers(self, uuid: str, pool: str) -> Markers:
        return Markers(self.volumes(uuid, pool), self.node)

    def begin_create(self, uuid: str, pools: Iterable[str]) -> None:
        for pool in filter(self.pools.is_shared, pools):
            self.markers(uuid, pool).creating()

    @contextmanager
    def creating(self, uuid: str, pools: Iterable[str]) -> Iterator[None]:
        """A quicker `begin_create`, for a block that only creates volumes. The markers are there at its end."""
        with shared_listings(), file_errors("the guest's folder cannot be used"), ExitStack() as marking:
            for pool in filter(self.pools.is_shared, pools):
                marker = self.markers(uuid, pool).for_create()
                marking.enter_context(self.volumes(uuid, pool).setting_marker(marker))
            yield

    @shared_listings(anew=True)
    def undo_create(self, uuid: str, pools: Iterable[str]) -> None:
        """Remove what the guest has in these pools, unless another node may use it."""
        for pool in pools:
            if not self.pools.is_shared(pool) or self.markers(uuid, pool).is_own_copy():
                self.require_unlocked(uuid, [pool])
                with suppress(OSError):  # the create's own error matters more, and the rest is listed as a leftover
                    self.volumes(uuid, pool).delete_all()

    def begin_receive(
        self, uuid: str, pools: Iterable[str], confirmed: Sequence[Disk], shared_pools: frozenset[str]
    ) -> dict[str, GuestVolumes]:
        """Return the volumes of the pools that get a copy. No disk goes before the markers of all pools agree."""
        by_pool = self.online(uuid, pools)
        for pool in by_pool:
            names = [disk.name for disk in confirmed if disk.pool == pool]
            self.markers(uuid, pool).receiving(names, shared=pool in shared_pools)
        unshared = {pool: volumes for pool, volumes in by_pool.items() if pool not in shared_pools}
        self.require_unlocked(uuid, unshared)
        with file_errors("the guest's folder cannot be used"):
            for swap in swaps_in(unshared):  # from an earlier stay of the guest
                swap.remove()
            for volumes in unshared.values():
                _clear_disks(volumes)
        return unshared


def _clear_disks(volumes: GuestVolumes) -> None:
    """A copy skips what the source has never written, so it needs empty targets.

    The guest may have been rebuilt or restored since it left, so an old disk may be the only copy of its data.
    """
    aside = volumes.aside(AsideReason.OUTDATED.suffix(str(uuid4())))
    for name in volumes.names():
        if all(map(volumes.is_blank, volumes.find(name))):
            volumes.delete(name)
        else:
            aside.take(name)
