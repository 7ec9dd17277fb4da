"""The part of the libvirt driver that reads the real sizes of guests and disks."""

from collections.abc import Mapping
from functools import partial

from fleet.hypervisor.libvirt import resizing
from fleet.hypervisor.libvirt.bounded_reads import BoundedReads
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.disks.sizes import read_disk_sizes
from fleet.model.disks import DEFAULT_POOL
from fleet.model.driver_errors import Fault, HypervisorError
from fleet.model.sizes import GuestSizes
from fleet.storage.guests import GuestStorage
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.time_limit import TimeLimit


class SizeReader:
    def __init__(self, link: LibvirtConnection, storage: GuestStorage, reads: BoundedReads) -> None:
        self._link = link
        self._storage = storage
        self._reads = reads
        self._pool_limit = TimeLimit(ANSWER_SECONDS)  # a further pool that hangs must not block the default one

    def of_guest(self, uuid: str) -> GuestSizes:
        """libvirt reads the root disk with the domain locked, so a pool that hangs would block a forced stop."""
        self._reads.require_answer()
        definition = self._link.on_domain(uuid, self._link.definition)
        pool = DEFAULT_POOL if definition is None else definition.domain.pool
        if pool != DEFAULT_POOL and not self._storage.pools.is_online(pool):
            raise HypervisorError(Fault.REFUSED, f"pool {pool} is offline", transient=True)
        sizes = self._link.on_domain(uuid, partial(resizing.read_sizes, self._link), lane=self._reads.lane(uuid))
        if sizes is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return sizes

    def of_all_disks(self) -> Mapping[str, Mapping[str, int]]:
        self._reads.require_answer()
        return read_disk_sizes(self._link, self._storage, self._pool_limit)
