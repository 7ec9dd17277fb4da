"""Notes of the disks that outlast an adopted domain. The functions raise OSError.

Such a disk lies outside the pools, and stays there because other programs may know its path. The note
POOL/UUID.kept-TAG makes it a leftover. A path is no identity, so the note also has the host and the inode.
"""

import hashlib
import json
import socket
from pathlib import Path

from fleet.model.storage.leftovers import AsideReason


def write_note(pool: Path, uuid: str, disk: Path) -> None:
    text = json.dumps(_identity(disk.resolve()))
    suffix = AsideReason.KEPT.suffix(hashlib.sha256(text.encode()).hexdigest())
    pool.mkdir(exist_ok=True)
    note = pool / f"{uuid}.{suffix}"
    note.write_text(text)


def disk_of(note: Path) -> Path | None:
    """None: the disk is on another host, out of this user's sight, gone or replaced."""
    try:
        noted = json.loads(note.read_bytes())
        disk = Path(noted["path"])
        return disk if noted == _identity(disk) and disk.is_file() else None
    except (FileNotFoundError, NotADirectoryError, PermissionError, ValueError):
        return None


def _identity(disk: Path) -> dict[str, str | int]:
    return {"host": socket.gethostname(), "path": str(disk), "inode": disk.lstat().st_ino}
