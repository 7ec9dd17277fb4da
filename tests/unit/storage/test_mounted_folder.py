"""When a folder counts as offline. `tests/hypervisor/storage/test_mounted_folder.py` has a real hang."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from fleet.model.domains.driver_errors import StorageOffline
from fleet.storage import mounted_folder as storage_folder
from fleet.storage.mounted_folder import MountedFolder

ROOT = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"


@pytest.mark.parametrize(
    ("shared_as", "code", "expected"),
    [
        ("nfs", errno.ESTALE, StorageOffline),
        ("nfs", errno.EIO, StorageOffline),
        ("nfs", errno.ENOENT, StorageOffline),
        ("nfs", errno.ENOSPC, OSError),  # a delete must still work
        ("", errno.EIO, OSError),
        ("", errno.ETIMEDOUT, StorageOffline),
    ],
)
def test_error_of_probe(tmp_path: Path, shared_as: str, code: int, expected: type[Exception]) -> None:
    folder = MountedFolder(str(tmp_path), shared_as=shared_as, notes=str(tmp_path))

    with pytest.raises(expected):
        folder.probe(Mock(side_effect=OSError(code, os.strerror(code))))


def test_empty_mount_point_is_offline_even_for_a_new_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mounts = tmp_path / "mountinfo"
    monkeypatch.setattr(storage_folder, "MOUNTS", mounts)
    mounted = f"{ROOT}2 1 0:50 / {tmp_path} rw - nfs4 files:/guests rw\n"
    write = Mock()

    def probe(mount_table: str) -> None:
        mounts.write_text(mount_table)
        MountedFolder(str(tmp_path), shared_as="nfs", notes=str(tmp_path)).probe(write)

    probe(ROOT)  # a local folder that hosts on one machine share
    probe(mounted)
    with pytest.raises(StorageOffline, match=f"storage nfs at {tmp_path} is not mounted"):
        probe(ROOT)
    probe(mounted)
    assert write.call_count == 3
