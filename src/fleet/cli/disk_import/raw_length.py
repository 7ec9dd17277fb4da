"""A raw disk does not record its length, but a partition table, a file system or LVM at its start does."""

import struct
from typing import Final

from fleet.storage.formats.boot_sector import SECTOR, gpt_end, partitions_end

# From byte 1024: blocks, log2 of their size in KiB, magic, revision, incompatible features, upper half of blocks.
_EXT_SUPERBLOCK: Final = struct.Struct("<1024x4xI16xI28xH18xI16xI236xI")
_EXT_MAGIC: Final = 0xEF53
_EXT_64BIT: Final = 0x80
_XFS_SUPERBLOCK: Final = struct.Struct(">4sIQ")  # magic, block size, blocks
_LVM_LABEL: Final = struct.Struct(f"<{SECTOR}x8s56xQ")  # magic, length of the device


def recorded_bytes(head: bytes) -> int:
    """0: unknown. A partition table comes first, because it may have been written over an old superblock."""
    head = head.ljust(_EXT_SUPERBLOCK.size, b"\0")
    return gpt_end(head) or partitions_end(head) or _lvm_bytes(head) or _xfs_bytes(head) or _ext_bytes(head)


def _lvm_bytes(head: bytes) -> int:
    magic, device_bytes = _LVM_LABEL.unpack_from(head)
    return int(device_bytes) if magic == b"LABELONE" else 0


def _xfs_bytes(head: bytes) -> int:
    magic, block_bytes, blocks = _XFS_SUPERBLOCK.unpack_from(head)
    return int(blocks * block_bytes) if magic == b"XFSB" else 0


def _ext_bytes(head: bytes) -> int:
    blocks, log_block_kb, magic, revision, features, upper_blocks = _EXT_SUPERBLOCK.unpack_from(head)
    if magic != _EXT_MAGIC or revision > 1 or log_block_kb > 6:  # two bytes of magic alone can be chance
        return 0
    if features & _EXT_64BIT:
        blocks += upper_blocks << 32
    return int(blocks * (1024 << log_block_kb))
