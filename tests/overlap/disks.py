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
"""

import json
from dataclasses import dataclass, replace
from pathlib import Path

from fleet.model.units import GIB
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from fleet.storage.formats.qcow2 import QCOW2_HEADER, Qcow2Header

History = tuple[str, ...]
CONTENT_OFFSET = 4096  # in a snapshot's file; qcow2 leaves the rest of its first cluster unused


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


def write_file(path: Path, disk: Disk) -> None:
    write_empty_qcow2(path, disk.size_gb * GIB)
    with path.open("r+b") as file:
        file.seek(CONTENT_OFFSET)
        file.write(json.dumps(disk.history).encode() + b"\n")


def read_file(path: Path) -> Disk:
    with path.open("rb") as file:
        header = Qcow2Header.parse(file.read(QCOW2_HEADER.size))
        file.seek(CONTENT_OFFSET)
        history = json.loads(file.readline())
    return Disk(header.disk_bytes // GIB, tuple(history))
