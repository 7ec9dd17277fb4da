"""Snapshots and a restore of 20 GiB of data need as little room and memory on the node as those of a small disk.

`/var/tmp` needs 2.6 times the data: the disk, its snapshot, and the restored disk beside the old one.
"""

import math
import os
import shutil
import tempfile

import pytest

from fleet.model.base.units import MIB
from tests.libvirt_node import libvirt_node
from tests.provision import cannot_run
from tests.support.guests.data_guest import (
    MEMORY_MB_MAX,
    ROOM_MB_MAX,
    SECONDS_MAX,
    DataGuest,
    changed_blocks,
    data_blocks,
    register_image,
)

DATA_MB = int(os.environ.get("FLEET_TEST_DATA_MB", "20480"))
NEEDED_MB = int(2.6 * DATA_MB) + 1024
NODE_SETTINGS = {"NODE_DISK_RESERVATION_GB": "0.5"}
STORED_SETTINGS = {"SNAPSHOT_SHARE_PERCENT": "100"}


@pytest.mark.timeout(SECONDS_MAX)
def test_room_and_memory_do_not_grow_with_the_disk(host_packages, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", "/var/tmp")  # the tests' usual folder lies in memory
    if shutil.disk_usage(tempfile.gettempdir()).free < NEEDED_MB * MIB:
        cannot_run(
            f"{tempfile.gettempdir()} has less than {NEEDED_MB} MiB free; FLEET_TEST_DATA_MB makes the test smaller"
        )
    with libvirt_node(host_packages, settings=NODE_SETTINGS, stored_settings=STORED_SETTINGS) as node:
        register_image(node)
        guest = DataGuest(node, "large", math.ceil(DATA_MB / 1024) + 1, data_blocks(DATA_MB))
        guest.start()
        costs = {"first snapshot": guest.snapshot("first")}
        guest.stop()
        guest.write(changed_blocks(DATA_MB, seed=1))
        costs["increment"] = guest.snapshot("second")
        old_disk = node.host.state / "old.qcow2"
        old_disk.hardlink_to(guest.disk)
        costs["restore"] = guest.restore("second")

        assert not old_disk.samefile(guest.disk)
        node.host.run(["qemu-img", "compare", "-f", "qcow2", "-F", "qcow2", old_disk, guest.disk], timeout=SECONDS_MAX)
        assert guest.stored_bytes("second") < guest.stored_bytes("first") / 10

    for work, cost in costs.items():
        print(f"{work} of {DATA_MB} MiB: {cost}")
    assert max(cost.room_mb for cost in costs.values()) <= ROOM_MB_MAX
    assert max(cost.memory_mb for cost in costs.values()) <= MEMORY_MB_MAX
