"""The speeds that QEMU's monitor gets. `test_migration_limits.py` reads them from a real QEMU."""

import json
from types import SimpleNamespace

import pytest

from fleet.hypervisor.libvirt.disks.mirror_bandwidth import share_bandwidth

MIB = 2**20
SCANNING = {"ready": False, "offset": 0, "len": 0}
COPYING = {"ready": False, "offset": 1, "len": 9}
CAUGHT_UP = {"ready": True, "offset": 9, "len": 9}
BEHIND_AGAIN = {"ready": True, "offset": 9, "len": 10}


@pytest.mark.parametrize(
    ("states", "changed_mb"),
    [
        ((COPYING, COPYING, SCANNING), {}),
        ((COPYING, CAUGHT_UP, CAUGHT_UP), {"a": 12}),
        ((COPYING, CAUGHT_UP, BEHIND_AGAIN), {"a": 6, "c": 6}),
        ((CAUGHT_UP, CAUGHT_UP, CAUGHT_UP), {}),
    ],
)
def test_disks_that_are_behind_share_the_whole_limit(states, changed_mb):
    mirror = {"type": "mirror", "speed": 4 * MIB}
    jobs = [{"device": name, **mirror, **state} for name, state in zip("abc", states, strict=True)]
    speeds_mb = {}

    def monitor(_domain, text, _flags):
        request = json.loads(text)
        if request["execute"] == "query-block-jobs":
            return json.dumps({"return": jobs})
        speeds_mb[request["arguments"]["device"]] = request["arguments"]["speed"] / MIB
        return '{"return": {}}'

    share_bandwidth(SimpleNamespace(qemuMonitorCommand=monitor), None, 12)

    assert speeds_mb == changed_mb
