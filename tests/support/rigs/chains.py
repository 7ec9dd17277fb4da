"""A simulated guest whose snapshots form chains."""

import random
from dataclasses import dataclass, field
from pathlib import Path

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import disk_snapshots, snapshot_usage
from fleet.model.access.actor import FLEET
from fleet.model.disks import ROOT, Disk
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, sums_part
from fleet.services.disk_snapshots import catalogue, chains, verification
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.operations.disks.disk_requests import AddDisk
from fleet.services.operations.snapshots.restore import restore_instance
from tests.support.rigs.disk_snapshots import change, listed, start_scheduled, stop, store_of, taken
from tests.support.rigs.sites import Outage

DATA = Disk(name="data", size_gb=1)
BLOCKS = 48  # with data; a full copy then outweighs about ten increments


@dataclass
class Guest:
    site: Outage
    uuid: str
    chance: random.Random = field(default_factory=lambda: random.Random(1))
    saved: dict[str, dict[str, bytes]] = field(default_factory=dict)  # the content of the disks, by snapshot

    def disk(self, name: str):
        return self.site.driver(self.site.instance(self.uuid).node).disk(self.uuid, name)

    def content(self) -> dict[str, bytes]:
        disks = self.site.instance(self.uuid).disks
        return {disk.name: self.disk(disk.name).read(0, BLOCKS * BLOCK_BYTES) for disk in disks if disk.snapshot}

    def fill(self, name: str = ROOT) -> None:
        self.disk(name).write(0, self.chance.randbytes(BLOCKS * BLOCK_BYTES))

    def write(self, name: str = ROOT) -> None:
        self.disk(name).write(self.chance.randrange(BLOCKS) * BLOCK_BYTES, self.chance.randbytes(100))

    def add_data_disk(self) -> None:
        change(self.site, self.uuid, AddDisk(DATA))
        self.fill(DATA.name)

    def take(self, name: str | None = None) -> DiskSnapshot:
        self.write()
        snapshot = taken(self.site, self.uuid, name)
        self.saved[snapshot.uuid] = self.content()
        return snapshot

    def next_night(self) -> DiskSnapshot:
        """Its schedule takes a snapshot."""
        self.write()
        before = {snapshot.uuid for snapshot in listed(self.site)}
        start_scheduled(self.site)
        self.site.work()
        (snapshot,) = (snapshot for snapshot in listed(self.site) if snapshot.uuid not in before)
        self.saved[snapshot.uuid] = self.content()
        return snapshot

    def restore(self, snapshot: DiskSnapshot) -> None:
        operation_id = restore_instance(self.site.context, self.uuid, None, snapshot.uuid, by=FLEET).operation_id
        assert self.site.carry_out(operation_id) == "done", self.site.operation(operation_id).error
        content = self.content()
        assert [name for name, saved in self.saved[snapshot.uuid].items() if content[name] != saved] == []

    def delete(self, *snapshots: DiskSnapshot) -> None:
        for snapshot in snapshots:
            catalogue.delete(self.site.context, snapshot, by="test")


def stopped_guest(site: Outage, **fields) -> Guest:
    cluster_config.store(site.db, "SNAPSHOT_VERIFY_RATE_MB", "100000", by=FLEET)
    site.context.configuration.forget()
    (uuid,) = site.fill(1, **fields)
    stop(site, uuid)
    guest = Guest(site, uuid)
    guest.fill()
    return guest


def parents(snapshot: DiskSnapshot) -> dict[str, str]:
    return {name: link.parent for name, link in snapshot.links.items()}


def file_of(site: Outage, snapshot: DiskSnapshot, disk_name: str = ROOT, *, sums: bool = False) -> Path:
    part = snapshot.part_of(disk_name)
    return store_of(site).path_of(snapshot, sums_part(part) if sums else part)


def flip_a_bit(path: Path) -> None:
    """A second call repairs the file."""
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def verify(site: Outage, *snapshots: DiskSnapshot) -> None:
    for snapshot in snapshots:
        verification.request(site.context, snapshot, is_admin=True, by=FLEET)
    Verifier(site.context).work_off()


def spoiled(site: Outage) -> set[str]:
    return {snapshot.name for snapshot in listed(site) if snapshot.spoiled}


def require_exact_store(site: Outage) -> None:
    """The store has the files that the listed snapshots need, and no others, and the ledger counts their bytes."""
    store = store_of(site)
    needed = set()
    for snapshot in listed(site):
        for name in snapshot.disk_contents:
            for member in chains.chain_of(site.db, snapshot, name):
                needed |= {file_of(site, member, name), file_of(site, member, name, sums=True)}
    present = {*store.folder.glob("*/*.qcow2"), *store.folder.glob("*/*.sums")}
    assert present == needed
    assert store.uuids() == {path.parent.name for path in needed}
    assert disk_snapshots.stored(site.db, list(disk_snapshots.states(site.db))).keys() == store.uuids()
    assert sum(snapshot_usage.bytes_by_namespace(site.db).values()) == sum(path.stat().st_size for path in present)
