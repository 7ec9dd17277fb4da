"""An initramfs in each packing, cut at each length."""

import bz2
import gzip
import io
import lzma
import struct

import pytest

from fleet.storage.formats import initramfs
from fleet.storage.formats.image_file import BadImage, check_new_initrd
from fleet.trial.embedded_hosts.tiny import newc_archive

ARCHIVE = newc_archive({"bin/init": (0o755, b"#!/bin/sh")})
PACKED = {
    "cpio": ARCHIVE.rstrip(b"\0") + b"\0",
    "gzip": gzip.compress(ARCHIVE),
    "bzip2": bz2.compress(ARCHIVE, 1),
    "xz": lzma.compress(ARCHIVE, preset=0),
    "lzma": lzma.compress(ARCHIVE, lzma.FORMAT_ALONE, preset=0),
    "lzo": bytes.fromhex(  # from `busybox lzop`
        "894c5a4f000d0a1a0a10102030094001050300000100000000000000000000000000109400c400000174000000749737482004303730"
        "37303130a0009c000134314544b8012f14009c032f54002001410034e8040762696e0000003037303727cd01326d03382009cd01397c"
        "0520020c00279c000a62696e2f696e6974000023212f720173682e0d02333d3c012017dd0342fc0a0b545241494c4552212121000000"
        "0011000000000000"
    ),
    # These two have one block that is stored as it is.
    "zstd": b"\x28\xb5\x2f\xfd\0\0" + (len(ARCHIVE) << 3 | 1).to_bytes(3, "little") + ARCHIVE,
    "lz4": struct.pack("<II3B", 0x184C2102, len(ARCHIVE) + 3, 0xF0, 255, len(ARCHIVE) - 270) + ARCHIVE,
}
MAGIC_BYTES_MAX = 9


def is_truncated(content: bytes) -> bool:
    return initramfs.is_truncated(io.BytesIO(content), len(content))


@pytest.mark.parametrize("packing", PACKED)
def test_each_cut_shows_also_behind_an_early_archive(packing: str) -> None:
    packed = PACKED[packing]
    for early in (b"", ARCHIVE.ljust(512, b"\0")):
        assert not is_truncated(early + packed)
        assert not is_truncated(early + packed + bytes(7))
        for length in range(MAGIC_BYTES_MAX, len(packed)):
            assert is_truncated(early + packed[:length]), length


def test_truncated_initramfs_is_refused_unless_only_its_head_is_known() -> None:
    check_new_initrd(io.BytesIO(ARCHIVE[:200]), "x", len(ARCHIVE), head_only=True)
    with pytest.raises(BadImage, match="is truncated"):
        check_new_initrd(io.BytesIO(ARCHIVE[:200]), "x", 200)


def test_cut_shows_in_a_large_file(tmp_path) -> None:
    with (tmp_path / "initrd").open("w+b") as file:
        file.write(ARCHIVE[:54] + b"%08x" % 2**30 + ARCHIVE[62:])  # its first member has 1 GiB
        file.truncate(2**29)
        with pytest.raises(BadImage, match="is truncated"):
            check_new_initrd(file, "x", 2**29)
