"""Unpacking a snapshot's disk, with a real qemu-img."""

import json
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.model.driver_errors import HypervisorError
from fleet.model.progress import never, no_progress
from fleet.model.units import MIB
from fleet.storage.directory.unpacking import peak_bytes, unpack_disk
from fleet.storage.formats.qemu_img import compress_file
from fleet.storage.incoming import IncomingFile


@pytest.fixture
def received(qemu_img: None, tmp_path: Path) -> Path:
    """It has 4 MiB of data on a disk of 64 MiB."""
    with (tmp_path / "disk.raw").open("wb") as file:
        file.write(b"data" * MIB)
        file.truncate(64 * MIB)
    compress_file(tmp_path / "disk.raw", "raw", tmp_path / "disk.qcow2", lambda _percent: None)
    return tmp_path / "disk.qcow2"


def test_disk_is_unpacked_only_if_its_data_has_room(received: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _folder: SimpleNamespace(free=10 * MIB))
    with pytest.raises(HypervisorError, match="no room for the unpacked snapshot in pool bulk"):
        unpack_disk(received, "bulk", 6 * MIB, no_progress, never)
    assert received.with_suffix(".unpacked").stat().st_size == 0

    unpack_disk(received, "bulk", 4 * MIB, no_progress, never)

    checked = json.loads(subprocess.check_output(["qemu-img", "check", "--output=json", received]))
    assert (checked["allocated-clusters"], checked.get("compressed-clusters", 0)) == (64, 0)
    assert received.stat().st_mode & 0o777 == 0o600
    subprocess.run(["qemu-img", "compare", "-q", received, received.with_suffix(".raw")], check=True)


def test_cluster_that_does_not_unpack_is_not_the_fault_of_the_node(received: Path) -> None:
    received.write_bytes(received.read_bytes().replace(b"\x28\xb5\x2f\xfd", b"junk"))
    with pytest.raises(HypervisorError) as caught:
        unpack_disk(received, "bulk", 0, no_progress, never)
    assert caught.value.by_request


@pytest.mark.parametrize(("unpacked_bytes", "peak"), [(0, 20), (100, 210)])
def test_only_one_download_lies_beside_the_unpacked_disks(unpacked_bytes: int, peak: int) -> None:
    assert peak_bytes([IncomingFile(10, "", list, unpacked_bytes)] * 2) == peak
