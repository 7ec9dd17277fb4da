"""From Ceph's figures to those of a pool."""

from unittest.mock import Mock

import pytest

from fleet.model.base.units import GIB
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.space import GuestsShare, space_of

STATS = {"stored": 10 * GIB, "max_avail": 90 * GIB, "objects": 2560, "quota_bytes": 0, "quota_objects": 0}
GUEST = "11111111-1111-1111-1111-111111111111"


@pytest.mark.parametrize(
    ("quotas", "declared_gb", "total_gb", "free_gb"),
    [
        ({}, None, 100, 90),
        ({"quota_bytes": 50 * GIB}, None, 50, 40),
        ({"quota_bytes": 500 * GIB}, None, 100, 90),
        ({"quota_bytes": 5 * GIB}, None, 5, 0),
        ({"quota_objects": 5120}, None, 20, 10),
        ({}, 30, 30, 20),
        ({}, 1000, 1000, 90),
        ({"quota_bytes": 15 * GIB}, 30, 30, 5),
    ],
)
def test_smallest_room_is_free(quotas, declared_gb, total_gb, free_gb):
    assert space_of(STATS | quotas, declared_gb)[:2] == (total_gb * GIB, free_gb * GIB)


class CountingCeph:
    def __init__(self):
        self.scans = 0
        self.census = b""

    def run(self, *words, stdin=b""):
        if "put" in words:
            self.census = stdin
        return self.census

    def json(self, *words, seconds):
        self.scans += 1
        names = [f"fleet-a.{GUEST}.disk", f"fleet-a.{GUEST}.aside.x.disk", "fleet-a.base.1.2", f"fleet-b.{GUEST}.disk"]
        return {"images": [{"name": name, "used_size": GIB} for name in names]}


def test_nodes_share_one_scan_in_which_only_current_disks_are_own():
    ceph = CountingCeph()
    evict = Mock(side_effect=[None, TimeoutError])
    nodes = [GuestsShare(RbdImages(ceph, "vms", "a"), evict) for _ in range(3)]

    assert ([node.of(4 * GIB) for node in nodes], ceph.scans) == ([GIB] * 3, 1)
    assert ([node.of(9 * GIB) for node in nodes], ceph.scans) == ([GIB] * 3, 2)
    assert evict.call_count == 2
