"""The model of libvirt, on a machine that can hang and lose its networks, and with disks in Ceph."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline, refused
from fleet.model.nodes.features import Feature
from tests.overlap.hosts import Host
from tests.overlap.pools import Pool
from tests.overlap.year.defects import Defect

CEPH_POOL = "ceph"
NETWORK = "lan"
START_SECONDS = 3


@dataclass(eq=False, kw_only=True)
class Libvirt(Host):
    machine: object
    refused_guests: set[str] = field(default_factory=set)  # Ceph has refused their process, which never recovers
    changed: Callable[[], None] = lambda: None

    @classmethod
    def of(cls, machine) -> "Libvirt":
        site = machine.site
        name = machine.name
        libvirt = cls(
            machine=machine,
            name=name,
            pools={DEFAULT_POOL: Pool(name, "", {}), CEPH_POOL: Pool(name, "ceph-1", site.ceph.folders)},
            peers=site.libvirts,
            numbers=site.numbers,
            poll=lambda _doing: site.scheduler.wait_exactly(1),
            clock=site.clock,
            scratch=Path(),
            before_restore=lambda *_args: None,
        )
        site.libvirts[libvirt.uri] = libvirt
        return libvirt

    def abilities(self):
        return replace(super().abilities(), networks=(NETWORK,), features=tuple(Feature))

    def watch(self, changed):
        self.changed = changed
        return True

    def _create_new(self, spec):
        """The driver defines a domain only after its start."""
        try:
            super()._create_new(spec)
        except (HypervisorError, StorageOffline):
            self.guests.pop(spec.uuid, None)
            raise

    def start(self, uuid, progress=None):
        """It takes time, so that a fault can strike on both sides of it."""
        self.machine.site.tries[uuid].append(self.clock())
        self.machine.site.note_receiver(self.machine)
        self.machine.site.scheduler.wait_exactly(START_SECONDS)
        if self.machine.has_bad_disk:
            raise refused("libvirt cannot write the domain's state")
        super().start(uuid, progress)
        self.machine.site.scheduler.wait_exactly(START_SECONDS)

    def stop(self, uuid, **options):
        self._require_unstuck(uuid)
        super().stop(uuid, **options)

    def delete(self, uuid, **options):
        self._require_unstuck(uuid)
        super().delete(uuid, **options)

    def _require_unstuck(self, uuid: str) -> None:
        if self.machine.has(Defect.STUCK_QEMU) and uuid in self.guests and self.guests[uuid].is_active:
            raise HypervisorError(Fault.TIMED_OUT, "QEMU does not end")

    def write(self, uuid, kind="write"):
        """A process calls this when it takes the disks over."""
        self.refused_guests.discard(uuid)
        self.machine.site.ceph.open_disks(uuid, self.machine)
        self.changed()

    def halt(self, uuid, cause):
        if uuid in self.guests and self.guests[uuid].is_active:
            self.machine.site.scheduler.note_change()
            self.changed()
        super().halt(uuid, cause)

    def break_transfers(self) -> None:
        """libvirt gives a migration up when the other end falls silent."""
        for uuid, transfer in list(self.transfers.items()):
            if not transfer.has_switched and not self._can_send_to(transfer.destination):
                self._abort_transfer(uuid)

    def _begin_transfer(self, spec):
        self.machine.site.tries[spec.uuid].append(self.clock())
        if not self._can_send_to(self.peers[spec.endpoint.uri]):
            raise refused("the destination does not take the guest")
        super()._begin_transfer(spec)
        self.machine.site.note_receiver(self.peers[spec.endpoint.uri].machine)

    def _can_send_to(self, destination: "Libvirt") -> bool:
        return all(
            end.machine.is_reachable and not end.machine.has_bad_disk and not end.pools[CEPH_POOL].is_offline
            for end in (self, destination)
        )
