"""The steps that every part of the driver takes before it uses a guest's disks."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from fleet.hypervisor.libvirt.boot import moved_variables
from fleet.hypervisor.libvirt.connection import Lane, LibvirtConnection
from fleet.hypervisor.libvirt.disks import owners
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.model.driver_errors import StorageOffline, unfit_request
from fleet.storage.guests import GuestStorage
from fleet.telemetry import get_logger, logged_errors

T = TypeVar("T")
_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class DiskAccess:
    link: LibvirtConnection
    storage: GuestStorage

    def finish_restore(self, uuid: str, pools: Collection[str] | None = None) -> None:
        """Call this before any use of a guest's disks. `pools` are where to look; None: those of its domain."""
        if pools is None:
            definition = self.link.on_domain(uuid, self.link.definition)
            if definition is None:
                return
            pools = definition.domain.pools
        swaps = GuestSwaps(self.link, self.storage, uuid)
        for swap in swaps.unfinished(pools):
            swaps.settle(swap)

    def catch_up(self, uuid: str) -> None:
        """`finish_restore`, for work that also reads the UEFI variables or boots the guest."""
        self.finish_restore(uuid)
        moved_variables.follow_root(self.link, self.storage, uuid)

    def finish_own_restore(self, uuid: str) -> None:
        """For a clean-up: the guest may have moved to another node by now, whose restore is still under way."""
        swaps = GuestSwaps(self.link, self.storage, uuid)
        with logged_errors(_log, "restore.not_finished", instance_id=uuid), suppress(StorageOffline):
            for swap in filter(swaps.is_own, swaps.unfinished()):
                swaps.settle(swap)

    def change(self, uuid: str, change: Callable[[Any], T]) -> T | None:
        """None: there is no such domain. The lane keeps out the other calls that rewrite or copy the metadata."""

        def run(domain: Any) -> T:
            guest = self.link.definition(domain).domain
            if guest.adopted:
                raise unfit_request(f"{guest.name} has no disk that fleet created")
            self.prepare(domain)
            return change(domain)

        self.catch_up(uuid)
        try:
            return self.link.on_domain(uuid, run, START_SECONDS, lane=Lane.JOB)
        finally:
            self.link.changed(uuid)

    def prepare(self, domain: Any) -> None:
        """Call this before QEMU opens or changes the domain's disks."""
        guest = self.link.definition(domain).domain
        for pool, volumes in self.storage.online(guest.uuid, guest.pools).items():
            if self.storage.pools.is_shared(pool):
                owners.renew_labels(self.link.libvirt, domain, volumes.folder, self.link.host(domain.connect()))

    def keep_owners(self, xml: str, uuid: str, pools: Iterable[str], host: Host) -> str:
        """Adapt a definition to the shared pools among these."""
        for pool in filter(self.storage.pools.is_shared, pools):
            xml = owners.keep_owners(xml, self.storage.volumes(uuid, pool).folder, host)
        return xml
