"""A simulated disk, and the file of a snapshot that carries it from node to store and back.

The content of a disk is its history: a tuple that grows by a new entry whenever something happens to the disk. One
disk holds all the data of another exactly if it begins with that one's history. Each entry has a number of its own.

| entry        | is added when                                                                      |
|--------------|------------------------------------------------------------------------------------|
| `blank N`    | an empty disk is made; this begins a history                                       |
| `partial N`  | a migration begins to fill a disk; this begins a history that is worth nothing     |
| `write N`    | a guest starts, or runs on after any other entry                                   |
| `snapshot N` | the disk is copied for a snapshot, so that no two snapshots have the same content  |
| `install N`  | a snapshot becomes a guest's disk, which from here on differs from all other disks |
| `grown N`    | somebody grows the disk without fleet                                              |

A root disk also has the entries of `host_firmware.py`.
"""

import json
from dataclasses import dataclass, replace
from pathlib import Path

import zstandard

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB
from fleet.storage.formats.qcow2 import QCOW2_HEADER, Qcow2Header

History = tuple[str, ...]


@dataclass(frozen=True)
class Disk:
    size_gb: int
    history: History

    def after(self, entry: str) -> "Disk":
        return replace(self, history=(*self.history, entry))


def descends(history: History, ancestor: History) -> bool:
    return history[: len(ancestor)] == ancestor


def installed(history: History) -> History | None:
    """Return the content of the snapshot that a disk was last made from. None: it began empty."""
    positions = [position for position, entry in enumerate(history) if entry.startswith("install ")]
    return history[: positions[-1]] if positions else None


def continues(history: History, earlier: History) -> bool:
    """Whether this is the same disk at a later time, and not one that was made from its snapshot."""
    return descends(history, earlier) and installed(history[len(earlier) :]) is None


def was_grown_by_hand(history: History) -> bool:
    return any(entry.startswith("grown ") for entry in history)


def first_block(disk: Disk) -> bytes:
    return json.dumps(disk.history).encode() + b"\n"


def history_in(block: bytes) -> History:
    return tuple(json.loads(block.partition(b"\n")[0]))


def read_file(path: Path) -> Disk:
    """Each snapshot changes the disk's first block, so that is the first cluster of an increment too."""
    with path.open("rb") as file:
        header = Qcow2Header.parse(file.read(QCOW2_HEADER.size))
        file.seek(BLOCK_BYTES)
        block = zstandard.ZstdDecompressor().decompressobj().decompress(file.read(2 * BLOCK_BYTES))
    return Disk(header.disk_bytes // GIB, history_in(block))
