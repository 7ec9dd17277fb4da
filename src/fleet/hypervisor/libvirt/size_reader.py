"""The part of the libvirt driver that reads the real sizes of guests and disks."""

from collections.abc import Collection, Mapping
from functools import lru_cache, partial
from typing import Final

from fleet.hypervisor.libvirt import resizing
from fleet.hypervisor.libvirt.bounded_reads import BoundedReads
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks.changes import stored_bytes
from fleet.hypervisor.libvirt.disks.sizes import DiskSizes
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.instances.sizes import GuestSizes
from fleet.storage.guests import GuestStorage
from fleet.time_limit import TimeLimit

POOL_SECONDS: Final = 15.0
GUESTS_MAX: Final = 1024


class SizeReader:
    def __init__(self, link: LibvirtConnection, storage: GuestStorage, reads: BoundedReads) -> None:
        self._root_limit = TimeLimit(POOL_SECONDS)
        self._network_bytes = lru_cache(GUESTS_MAX)(self._ask_pool)
        self._link = link
        self._storage = storage
        self._reads = reads
        self._disks = DiskSizes(link, storage)

    def of_guest(self, uuid: str) -> GuestSizes:
        """libvirt reads the root disk with the domain locked, so a pool that hangs would block a forced stop."""
        self._reads.require_answer()
        definition = self._link.on_domain(uuid, self._link.definition)
        pool = DEFAULT_POOL if definition is None else definition.domain.pool
        if pool != DEFAULT_POOL and not self._storage.pools.is_online(pool):
            raise HypervisorError(Fault.REFUSED, f"pool {pool} is offline", transient=True)
        lane = self._reads.lane(uuid)
        if lane is LibvirtLane.GUEST and self._link.is_stalled(uuid):  # QEMU would read from all its disks
            raise HypervisorError(Fault.REFUSED, "a pool of the guest is offline or full", transient=True)
        root_bytes = None
        if definition is not None and not definition.domain.adopted:
            for disk in definition.disks:
                if disk.name == ROOT and disk.volume.network_source is not None:
                    root_bytes = self._network_bytes(uuid, disk, self._link.events[uuid])
        read = partial(resizing.read_sizes, self._link, root_bytes=root_bytes)
        sizes = self._link.on_domain(uuid, read, lane=lane)
        if sizes is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return sizes

    def of_all_disks(
        self, *, calls_max: int | None = None, seconds: float | None = None, only: Collection[str] | None = None
    ) -> Mapping[str, Mapping[str, int]]:
        self._reads.require_answer()
        return self._disks.read(calls_max=calls_max, seconds=seconds, only=only)

    def _ask_pool(self, uuid: str, disk: DefinedDisk, _events: int) -> int:
        """Each growth is an event. Until then, a resize that waits for a restart costs no call to the pool."""
        try:
            return self._root_limit.run(partial(stored_bytes, self._storage, uuid, disk))
        except TimeoutError as error:
            raise HypervisorError(Fault.TIMED_OUT, f"pool {disk.pool} does not answer") from error
