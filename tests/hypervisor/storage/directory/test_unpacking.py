"""The file of a restored disk, as a real qemu-img sees it."""

import json
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB, MIB
from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.directory import unpacking
from fleet.storage.directory.unpacking import unpack_disk


@pytest.mark.parametrize("indexes", [(), (0, 1, 5, 8191, 8192, 3 * 16384 - 1)])
def test_file_is_sound_and_has_only_its_blocks(qemu_img: None, tmp_path: Path, indexes: tuple[int, ...]) -> None:
    blocks = [(index, bytes([number + 1]) * BLOCK_BYTES) for number, index in enumerate(indexes)]
    with (tmp_path / "expected").open("wb") as expected:
        for index, block in blocks:
            expected.seek(index * BLOCK_BYTES)
            expected.write(block)
        expected.truncate(3 * GIB)

    unpack_disk(tmp_path / "disk", 3 * GIB, blocks, needed_bytes=0, reserved_bytes=0, pool="bulk")

    checked = json.loads(subprocess.check_output(["qemu-img", "check", "--output=json", tmp_path / "disk"]))
    assert (checked.get("allocated-clusters", 0), checked.get("compressed-clusters", 0)) == (len(blocks), 0)
    compare = ["qemu-img", "compare", "-f", "qcow2", "-F", "raw", tmp_path / "disk", tmp_path / "expected"]
    subprocess.run(compare, check=True)


def test_writing_ends_when_others_have_taken_the_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    free = iter([10 * MIB, 6 * MIB])
    monkeypatch.setattr(shutil, "disk_usage", lambda _folder: SimpleNamespace(free=next(free)))
    monkeypatch.setattr(unpacking, "BLOCKS_PER_ROOM_CHECK", 16)
    blocks = ((index, b"x" * BLOCK_BYTES) for index in range(64))

    with pytest.raises(HypervisorError, match=r"no room for the snapshot in pool bulk \(3 MiB\)"):
        unpack_disk(tmp_path / "disk", GIB, blocks, needed_bytes=4 * MIB, reserved_bytes=4 * MIB, pool="bulk")
