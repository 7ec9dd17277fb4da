"""Writing the disk of a snapshot into a folder. With compression, each small read would unpack a whole cluster."""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from fleet.disk_stream.chain import Block
from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import MIB
from fleet.storage.files import require_room
from fleet.storage.formats.plain_qcow2 import write_plain_qcow2

BLOCKS_PER_ROOM_CHECK: Final = 1024


def unpack_disk(
    path: Path, disk_bytes: int, blocks: Iterable[Block], *, needed_bytes: int, reserved_bytes: int, pool: str
) -> None:
    """Write a qcow2 file durably. Guests and other restores use up room too, so it is checked again and again."""

    def while_there_is_room() -> Iterator[Block]:
        for count, block in enumerate(blocks):
            if count % BLOCKS_PER_ROOM_CHECK == 0:
                missing_bytes = max(0, needed_bytes - count * BLOCK_BYTES)
                require_room(path.parent, missing_bytes, reserved_bytes, f"the snapshot in pool {pool}")
            yield block

    with path.open("wb", buffering=MIB) as file:
        write_plain_qcow2(file, disk_bytes, while_there_is_room())
        file.flush()
        os.fsync(file)
