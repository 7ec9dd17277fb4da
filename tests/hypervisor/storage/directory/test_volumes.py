"""The files of a guest in a directory pool."""

import os
from pathlib import Path

from fleet.model.disks import ROOT, Disk
from fleet.storage.directory.volumes import DirectoryVolumes


def test_group_can_read_each_disk_under_the_umask_of_the_daemons(tmp_path: Path) -> None:
    volumes = DirectoryVolumes(tmp_path / "guest")
    old_umask = os.umask(0o077)
    try:
        root = volumes.create(ROOT, 1)
        blank = volumes.create("blank", 1)
        grown = volumes.create("grown", 1)
        volumes.grow_blank(grown, 2)
        copy = volumes.begin_copy("tag", Disk("copy", 1), blank)
        restored = volumes.take_in(Disk("restored", 1), tmp_path, [], needed_bytes=0, reserved_bytes=0)
    finally:
        os.umask(old_umask)

    disks = (root, blank, grown, copy.temporary, restored.temporary)
    assert [Path(disk.location).stat().st_mode & 0o777 for disk in disks] == [0o640] * len(disks)
