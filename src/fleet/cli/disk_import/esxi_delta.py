"""The two formats in which ESXi keeps the changes after a snapshot: -delta.vmdk, and since VMFS 6, -sesparse.vmdk."""

import struct
from pathlib import Path
from typing import Final

from fleet.storage.formats.boot_sector import SECTOR

# The magic, and the header's field with a sector that the file must reach: the first free one, or the first of data.
_FORMATS: Final = {
    "VMFSSPARSE": (b"COWD", struct.Struct("<28xI")),
    "SESPARSE": (b"\xbe\xba\xfe\xca\0\0\0\0", struct.Struct("<192xQ")),
}
KINDS: Final = frozenset(_FORMATS)
_SESPARSE_GRAIN_BYTES: Final = 4096


def is_whole(path: Path, kind: str) -> bool:
    """qemu-img takes a missing table for an empty table. `qemu-img check` finds grains that begin beyond the end."""
    magic, field = _FORMATS[kind]
    with path.open("rb") as file:
        head = file.read(SECTOR)
    if not head.startswith(magic) or len(head) < SECTOR:
        return False
    (sector,) = field.unpack_from(head)
    rest_bytes: int = path.stat().st_size - sector * SECTOR
    return rest_bytes >= 0 and (kind != "SESPARSE" or not rest_bytes % _SESPARSE_GRAIN_BYTES)
