"""The kinds of qcow2 that earlier releases and imports have stored, from a real qemu-img."""

import random
import subprocess
from pathlib import Path

import pytest

from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import MIB
from tests.support.storage.stored_disks import stored_file

pytestmark = pytest.mark.usefixtures("qemu_img")

DISK_BYTES = 5 * MIB + 3 * 512
# They come out of order, leave zeros over data, and fill parts of clusters.
WRITES = ("write -P 7 4M 3k", "write -P 8 2100k 5k", "write -z 128k 128k", "write -z 6k 2k", "write -P 9 5M 512")


@pytest.mark.parametrize(
    "options",
    [
        "-c -o compression_type=zstd",
        "-c -o compat=0.10",
        "-c -o cluster_size=512",
        "-c -o cluster_size=2M,compression_type=zstd",
        "-o cluster_size=4k",
        "-o extended_l2=on,cluster_size=128k",
        "-o preallocation=metadata",
    ],
)
def test_blocks_are_what_qemu_reads(tmp_path: Path, options: str) -> None:
    rng = random.Random(84)
    raw = tmp_path / "raw"
    qcow2 = tmp_path / "qcow2"
    data = rng.randbytes(100_000) + b"text" * 100_000
    raw.write_bytes(data.ljust(DISK_BYTES - 512, b"\0") + b"\1" * 512)
    subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", *options.split(), raw, qcow2], check=True)
    subprocess.run(["qemu-io", *(f"--cmd={write}" for write in WRITES), qcow2], check=True, capture_output=True)
    subprocess.run(["qemu-img", "convert", "-f", "qcow2", "-O", "raw", qcow2, raw], check=True)

    disk = StoredDisk([stored_file(qcow2.read_bytes())]).open()
    blocks = dict(disk.blocks())

    joined = b"".join(blocks.get(index, bytes(BLOCK_BYTES)) for index in range(max(blocks) + 1))
    assert (disk.disk_bytes, disk.count_blocks()) == (DISK_BYTES, len(blocks))
    assert joined == raw.read_bytes().ljust(5 * MIB + BLOCK_BYTES, b"\0")
