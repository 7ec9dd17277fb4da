"""What an evacuation does with each disk."""

import pytest

from fleet.model.disks import Disk, with_root
from fleet.model.image import Firmware
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.storage import disk_actions

SCRATCH = Disk("scratch", 1, "fast", snapshot=False)
DISKS = with_root(1, [Disk("data", 5, "bulk"), SCRATCH])
SNAPSHOT = DiskSnapshot(
    **dict.fromkeys(("uuid", "name", "namespace", "instance_uuid", "instance_name", "operation_uuid", "image"), "x"),
    cpus=1,
    memory_mb=64,
    disk_gb=1,
    image_id=None,
    firmware=Firmware.BIOS,
    scheduled=False,
    rotating=False,
    data_disks=(Disk("data", 2, "bulk"), SCRATCH, Disk("removed", 3)),
)


@pytest.mark.parametrize(
    ("reachable", "options", "expected"),
    [
        ("default bulk fast", "restore rebuild", "kept kept kept"),
        ("default fast", "", "kept stranded kept"),
        ("default fast", "rebuild", "kept blank kept"),
        ("bulk", "rebuild", "rebuilt kept blank"),
        ("default fast", "restore rebuild", "kept restored kept"),
        ("default bulk", "restore", "kept kept blank"),
        ("bulk", "restore", "restored kept blank added"),
        ("", "restore", "restored restored blank added"),
        ("default bulk fast", "restore roll_back", "kept kept kept"),
        ("default fast", "restore rebuild roll_back", "set_aside restored kept added"),
        ("bulk", "restore roll_back", "restored set_aside blank added"),
    ],
)
def test_actions(reachable: str, options: str, expected: str) -> None:
    snapshot = SNAPSHOT if "restore" in options else None
    actions = disk_actions.decide(
        DISKS, reachable.split(), snapshot, rebuild="rebuild" in options, roll_back="roll_back" in options
    )
    assert list(actions.values()) == expected.split()
    assert tuple(actions)[:3] == DISKS
    assert disk_actions.from_json(disk_actions.to_json(actions)) == actions
