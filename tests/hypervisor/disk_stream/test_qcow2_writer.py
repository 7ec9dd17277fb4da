"""qemu-img is the judge of each file."""

import json
import random
import subprocess
from collections.abc import Iterable
from pathlib import Path

import pytest

from fleet.disk_stream.qcow2_writer import REFCOUNTS_PER_BLOCK, TABLE_ENTRIES, Qcow2Writer
from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB

pytestmark = pytest.mark.usefixtures("qemu_img")

NOISE = random.Random(1).randbytes(BLOCK_BYTES)


def run(*arguments: str | Path) -> str:
    return subprocess.run(["qemu-img", *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


def write(path: Path, size_bytes: int, blocks: Iterable[tuple[int, bytes | None]]) -> None:
    with path.open("wb") as file:
        writer = Qcow2Writer(size_bytes, file.write)
        for index, block in blocks:
            if block is None:
                writer.write_zeros(index)
            else:
                writer.write_block(index, block)
        header = writer.finish()
        file.seek(0)
        file.write(header)
    run("check", "-f", "qcow2", path)  # a leak fails it too


def assert_holds(path: Path, size_bytes: int, blocks: dict[int, bytes]) -> None:
    raw = path.with_suffix(".raw")
    with raw.open("wb") as file:
        file.truncate(size_bytes)
        for index, block in blocks.items():
            file.seek(index * BLOCK_BYTES)
            file.write(block)
    run("compare", "-f", "qcow2", "-F", "raw", path, raw)
    assert json.loads(run("info", "--output=json", path))["virtual-size"] == size_bytes


def test_blocks_of_every_entropy_in_several_tables_and_a_short_last_block(tmp_path):
    chance = random.Random(2)
    last = 3 * TABLE_ENTRIES
    indexes = sorted({*chance.sample(range(2 * TABLE_ENTRIES), 200), 0, TABLE_ENTRIES - 1, TABLE_ENTRIES})
    lengths = [1, 700, BLOCK_BYTES // 2, BLOCK_BYTES - 20, BLOCK_BYTES]
    blocks = {index: NOISE[: chance.choice(lengths)].ljust(BLOCK_BYTES, b"\1") for index in indexes}
    blocks[last] = NOISE[:1024]
    write(tmp_path / "disk", last * BLOCK_BYTES + 1024, blocks.items())
    assert_holds(tmp_path / "disk", last * BLOCK_BYTES + 1024, blocks)


def test_an_empty_disk_of_8_tib_needs_few_clusters(tmp_path):
    write(tmp_path / "disk", 8192 * GIB, [])
    assert (tmp_path / "disk").stat().st_size == 5 * BLOCK_BYTES


def test_zeros_hide_the_block_of_a_backing_file(tmp_path):
    write(tmp_path / "base", GIB, [(0, NOISE), (1, NOISE), (2, NOISE)])
    write(tmp_path / "top", GIB, [(1, None), (2, NOISE[::-1])])
    run("rebase", "-u", "-b", tmp_path / "base", "-F", "qcow2", tmp_path / "top")
    assert_holds(tmp_path / "top", GIB, {0: NOISE, 2: NOISE[::-1]})


@pytest.mark.parametrize("indexes", [(1, 1), (2, 1), (GIB // BLOCK_BYTES,)])
def test_a_block_out_of_order_or_beyond_the_disk_is_refused(indexes, tmp_path):
    with pytest.raises(ValueError, match="out of order"):
        write(tmp_path / "disk", GIB, [(index, NOISE) for index in indexes])


@pytest.mark.soak
@pytest.mark.parametrize("beyond", [-15, -14, -13, -12, -11, 100])
def test_a_file_that_ends_around_the_end_of_a_refcount_block(beyond, tmp_path):
    write(tmp_path / "disk", 3 * GIB, ((index, NOISE) for index in range(REFCOUNTS_PER_BLOCK + beyond)))
    (tmp_path / "disk").unlink()
