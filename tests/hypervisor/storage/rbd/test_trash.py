"""Ceph's trash, with a real Ceph."""

import pytest

from fleet.model.nodes.findings import Verdict
from fleet.storage.rbd.trash import check_trash, trashed_names
from tests.support.storage.rbd_images import GUEST, images_in, volumes_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("ceph_commands")]


def test_check_warns_of_a_pool_that_keeps_deleted_disks(ceph, ceph_pool, tmp_path):
    images = images_in(ceph, ceph_pool)
    volumes = volumes_of(images, tmp_path)
    volumes.create("data", 1)
    assert list(check_trash("vms", images)) == []

    ceph.run("rbd", "config", "pool", "set", ceph_pool, "rbd_move_to_trash_on_remove", "true")
    volumes.delete_all()

    assert list(trashed_names(images).values()) == [f"{GUEST}.data.data"]
    [finding] = check_trash("vms", images)
    assert finding.verdict is Verdict.WARNING
    ceph.run(*finding.remedy.split("`")[1].split())
    assert list(check_trash("vms", images)) == []
