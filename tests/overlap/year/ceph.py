"""A model of a Ceph cluster on other machines. Its disks have no lock, so only its blocklist keeps a writer out."""

import errno

from fleet.model.domains.domain import DomainState
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.blocklist import Entry, Listing
from tests.overlap.pools import Folder
from tests.overlap.violation import Violation
from tests.overlap.year.defects import Defect
from tests.overlap.year.libvirt import CEPH_POOL
from tests.overlap.year.machine import Machine

CLUSTER = "fsid"
TIMEOUT_SECONDS = 10
PROBE_SECONDS = 20  # until the probe of a node has found its pool offline


class Ceph:
    slots = 2

    def __init__(self, site) -> None:
        self.folders: dict[str, Folder] = {}
        self.owners: dict[str, Machine] = {}  # by the guest's uuid: where its newest process began
        self._site = site
        self._entries: dict[tuple[str, int], Entry] = {}
        self._offline_since: dict[str, float] = {}

    def blocks(self, machine: Machine) -> bool:
        return any(address == machine.address for address, _slot in self._entries)

    def refuses(self, machine: Machine) -> bool:
        """Only a host that reaches Ceph learns of its block."""
        return self.blocks(machine) and not machine.has(Defect.NO_CEPH)

    def step(self) -> None:
        for machine in self._site.machines.values():
            libvirt = machine.libvirt
            is_offline = machine.has(Defect.NO_CEPH) or self.blocks(machine)
            libvirt.pools[CEPH_POOL].is_offline = is_offline
            if is_offline:
                self._offline_since.setdefault(machine.name, self._site.clock())
            else:
                self._offline_since.pop(machine.name, None)
            if self.blocks(machine):
                libvirt.refused_guests.update(uuid for uuid, guest in libvirt.guests.items() if guest.is_active)

    def measure(self, machine: Machine) -> PoolSample:
        now = self._site.clock()
        known = {"storage": "ceph-1", "identity": f"{CLUSTER}/1/id", "client_addresses": [machine.address]}
        if now - self._offline_since.get(machine.name, now) >= PROBE_SECONDS or self.refuses(machine):
            return PoolSample(**known, offline=f"pool {CEPH_POOL} does not answer")
        return PoolSample(**known, total_gb=1000, free_gb=900, foreign_gb=0)

    def open_disks(self, uuid: str, machine: Machine) -> None:
        self.owners[uuid] = machine
        self._site.note(f"{self._site.guests.get(uuid, 'a new guest')} runs on {machine.name}")
        self.require_one_writer()

    def require_one_writer(self) -> None:
        """A process that hangs, or has lost Ceph, counts too: it can write again at any moment."""
        for machine in self._site.machines.values():
            for uuid, guest in machine.libvirt.guests.items():
                owner = self.owners.get(uuid, machine)
                if guest.state is DomainState.RUNNING and owner is not machine and not self.blocks(machine):
                    detail = f"{guest.spec.name} has begun on {owner.name}, and can still write on {machine.name}"
                    raise Violation("a guest has two writers", detail)

    # The interface `Blocklist`.

    def read(self) -> Listing:
        self.require_changeable()
        return Listing(CLUSTER, list(self._entries.values()))

    def add(self, entry: Entry) -> None:
        self.require_changeable()
        self._entries[entry.address, entry.slot] = entry
        self._site.note(f"Ceph blocks {entry.address}")

    def remove(self, entry: Entry) -> None:
        self.require_changeable()
        self._entries.pop((entry.address, entry.slot), None)
        self._site.note(f"Ceph lifts the block of {entry.address}")
        self.require_one_writer()

    def require_changeable(self) -> None:
        """The monitors also answer a blocked host."""
        if self._site.scheduler.machine.has(Defect.NO_CEPH):
            self._site.scheduler.wait(TIMEOUT_SECONDS)
            raise OSError(errno.ETIMEDOUT, "Ceph does not answer")
