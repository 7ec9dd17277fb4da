"""The first sector of a disk, which tells the firmware that can boot it. For qcow2, see QEMU's docs/interop/qcow2."""

import ctypes
import struct
import zlib
from typing import Final, Protocol

SECTOR: Final = 512
_BOOT_CODE: Final = slice(0, 440)
_PARTITIONS: Final = slice(446, 510)  # a GPT disk has one entry here, which covers the disk
_SIGNATURE: Final = slice(510, 512)

_OFFSET_MASK: Final = (1 << 56) - SECTOR  # of an L1 or L2 entry
_READS_AS_ZERO: Final = 1
_COMPRESSED: Final = 1 << 62
_ZSTD_FEATURE: Final = 1 << 3
_SUBCLUSTERS_FEATURE: Final = 1 << 4


class Readable(Protocol):
    def seek(self, offset: int, /) -> object: ...
    def read(self, size: int, /) -> bytes: ...


def has_boot_signature(sector: bytes) -> bool:
    return sector[_SIGNATURE] == b"\x55\xaa"


def boots_only_by_uefi(sector: bytes) -> bool:
    """The disk has partitions, but no code that a BIOS could start."""
    return has_boot_signature(sector) and any(sector[_PARTITIONS]) and not any(sector[_BOOT_CODE])


def partitions_end(sector: bytes) -> int:
    """Return the length in bytes that an MBR's partitions need; 0 if it has none."""
    entries = struct.iter_unpack("<8xII", sector[_PARTITIONS])
    return max((first + count for first, count in entries if count), default=0) * SECTOR


def first_sector_of_qcow2(file: Readable, size: int, *, l1_offset: int, cluster_bits: int, features: int) -> bytes:
    """Return no bytes if the sector was never written or cannot be decoded."""

    def read(offset: int, length: int) -> bytes:
        if offset >= size:  # a damaged table can name an offset that `seek` refuses
            return b""
        file.seek(offset)
        return file.read(length)

    l2_offset = int.from_bytes(read(l1_offset, 8)) & _OFFSET_MASK
    if not l2_offset:
        return b""
    entry = int.from_bytes(read(l2_offset, 8))
    if entry & _COMPRESSED:
        offset_bits = 62 - (cluster_bits - 8)
        further_sectors, offset = divmod(entry % _COMPRESSED, 1 << offset_bits)
        packed = read(offset, (further_sectors + 1) * SECTOR)
        return _from_zstd(packed, 1 << cluster_bits) if features & _ZSTD_FEATURE else _from_deflate(packed)
    if features & _SUBCLUSTERS_FEATURE:
        allocated_subclusters = int.from_bytes(read(l2_offset + 8, 8))
        is_written = bool(allocated_subclusters & 1)
    else:
        is_written = not entry & _READS_AS_ZERO
    offset = entry & _OFFSET_MASK
    return read(offset, SECTOR) if is_written and offset else b""


def _from_deflate(packed: bytes) -> bytes:
    try:
        return zlib.decompressobj(-zlib.MAX_WBITS).decompress(packed, SECTOR)
    except zlib.error:
        return b""


def _from_zstd(packed: bytes, cluster_bytes: int) -> bytes:
    """Python has no zstd before 3.14, but every host with systemd or apt has the library."""
    try:
        zstd = ctypes.CDLL("libzstd.so.1")
    except OSError:
        return b""
    zstd.ZSTD_findFrameCompressedSize.restype = ctypes.c_size_t
    zstd.ZSTD_decompress.restype = ctypes.c_size_t
    # The next cluster begins right after the frame. An error is returned as a huge size.
    frame_bytes = zstd.ZSTD_findFrameCompressedSize(packed, ctypes.c_size_t(len(packed)))
    if frame_bytes > len(packed):
        return b""
    cluster = ctypes.create_string_buffer(cluster_bytes)
    written = zstd.ZSTD_decompress(cluster, ctypes.c_size_t(cluster_bytes), packed, ctypes.c_size_t(frame_bytes))
    return cluster.raw[:SECTOR] if written == cluster_bytes else b""
