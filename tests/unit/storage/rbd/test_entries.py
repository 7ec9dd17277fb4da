"""A purge of images that meets another operation, or a kill."""

import pytest

from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.rbd import entries
from fleet.storage.rbd.images import ImageInfo

GUEST = "11111111-1111-1111-1111-111111111111"
DISKS = {f"{GUEST}.disk": 1, f"{GUEST}.data.logs": 2}


class Images:
    """Each image has the time of its last write."""

    ceph_pool = "vms"

    def __init__(self):
        self.written = dict(DISKS)
        self.clients = []
        self.group = None
        self.after_rename = lambda name: None

    def names(self, *, anew):
        return sorted(self.written)

    def location(self, name):
        return name

    def own_bytes(self, name):
        return 4096

    def changed_at_us(self, name):
        return self.written[name]

    locked_at_us = changed_at_us

    def watchers(self, name):
        return self.clients

    def info(self, name):
        return ImageInfo(id=name, size_bytes=4096, parent=None, snapshot_count=0, group=self.group, is_migrating=False)

    def locks(self, name):
        return []

    def rename(self, name, new_name):
        assert new_name not in self.written
        self.written[new_name] = self.written.pop(name)
        self.after_rename(new_name)


def withdraw(images, entry):
    return entries.withdraw(images, entry.name, entry.footprint.stamp, str(entry.id_in("vms")), is_full=False)


def test_entry_stays_whole_if_ceph_would_refuse_its_removal():
    images = Images()
    images.group = "vms/nightly"
    entry = entries.measure(images, GUEST)

    with pytest.raises(HypervisorError, match="in the RBD group vms/nightly"):
        withdraw(images, entry)

    assert "rbd group image rm" in entry.obstacle
    assert images.written == DISKS


@pytest.mark.parametrize("rival", ["marker", "write", "client"])
def test_disks_return_if_they_are_claimed_during_the_purge(rival):
    images = Images()
    images.after_rename = {
        "marker": lambda _name: images.written.update({f"{GUEST}.mark.arriving": 3}),
        "write": lambda name: images.written.update({name: 3}),
        "client": lambda _name: images.clients.append("192.0.2.1:0/1"),
    }[rival]

    with pytest.raises(HypervisorError):
        withdraw(images, entries.measure(images, GUEST))

    assert images.written.keys() >= DISKS.keys()


@pytest.mark.parametrize("step", ["withdrawn", "purging"])
def test_killed_purge_keeps_its_id_and_spares_the_other_disk(step):
    def die(name):
        if step in name:
            raise InterruptedError

    images = Images()
    listed = entries.measure(images, f"{GUEST}/data.logs")
    images.after_rename = die
    with pytest.raises(InterruptedError):
        withdraw(images, listed)

    [rest] = [entries.measure(images, entry.name) for entry in entries.read_page(images, "").entries if entry.suffix]
    assert rest.id_in("vms") == listed.id_in("vms")
    assert [image.disk for image in entries.members_of(images, withdraw(images, rest))] == ["logs"]
    assert f"{GUEST}.disk" in images.written


def test_unmeasured_entry_cannot_be_purged():
    images = Images()

    with pytest.raises(HypervisorError, match="changed"):
        withdraw(images, entries.read_page(images, "").entries[0])


def test_incoming_disk_is_purged_without_the_disks_of_its_guest():
    images = Images()
    images.written[f"{GUEST}.incoming.snapshot-a.1"] = 3

    [incoming] = [entry for entry in entries.read_page(images, "").entries if entry.is_incoming]
    [purged] = entries.members_of(images, withdraw(images, entries.measure(images, incoming.name)))

    assert images.written.keys() - {str(purged)} == DISKS.keys()
