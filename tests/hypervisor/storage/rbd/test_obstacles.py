"""Images that a real Ceph refuses to remove. `agent/test_agent_beside_rbd.py` has the whole operations."""

import errno

import pytest

from fleet.model.base.units import GIB, MIB
from fleet.model.disks import ROOT
from fleet.storage.rbd.bases import BaseImages
from fleet.storage.rbd.names import GuestImage
from fleet.storage.rbd.parts import Parts
from tests.support.storage.rbd_images import GUEST, OTHER, images_in, opened, volumes_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("ceph_commands")]


@pytest.fixture
def images(ceph):
    return images_in(ceph, "vms")


@pytest.fixture
def image_file(tmp_path):
    file = tmp_path / "digest.raw"
    file.write_bytes(b"\1" * MIB)
    return file


def test_open_disk_is_set_aside_only_if_a_restore_has_replaced_it(ceph, images, tmp_path):
    volumes = volumes_of(images, tmp_path)
    disk = volumes.create("data", 1)
    ceph.run("rbd", "snap", "create", f"{disk.location}@nightly")

    with opened(ceph.qemu_name(disk.location)):
        with pytest.raises(OSError, match="snapshots") as refusal:
            volumes.delete_all()
        assert (refusal.value.errno, volumes.names()) == (errno.ENOTEMPTY, {"data"})
        Parts(images, GUEST).remove_replaced("data.data", "data.data")

    [kept] = images.names()
    assert GuestImage.parse(kept).suffix.startswith("undeletable-")
    assert images.snapshots(kept) == ["nightly"]


def test_eviction_leaves_a_base_in_a_group_fit_for_clones(ceph, images, image_file, tmp_path):
    volumes = volumes_of(images, tmp_path)
    volumes.create(ROOT, 1, image=image_file)
    volumes.delete_all()
    [base] = images.names()
    group = images.location("group")
    ceph.run("rbd", "group", "create", group)
    ceph.run("rbd", "group", "image", "add", group, images.location(base))
    bases = BaseImages(images, lambda: GIB)

    assert bases.evict(0) == 0
    assert images.snapshots(base) == ["base"]

    ceph.run("rbd", "group", "image", "rm", group, images.location(base))
    bases.evict(0)
    assert images.names() == []


def test_base_in_the_trash_counts_as_full_and_is_imported_again(ceph, images, image_file, tmp_path):
    volumes = volumes_of(images, tmp_path)
    root = volumes.create(ROOT, 1, image=image_file)
    base = images.info(images.name_at(root.location)).parent.name
    ceph.run("rbd", "trash", "mv", images.location(base))

    assert volumes.occupied_bytes(root) == MIB
    other = volumes_of(images, tmp_path, OTHER).create(ROOT, 1, image=image_file)
    assert ceph.read(other.location, 0, 512) == ceph.read(root.location, 0, 512) == b"\1" * 512
