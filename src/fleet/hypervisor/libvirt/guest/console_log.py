"""The log of a guest's console.

By default virtlogd rotates it every 2 MiB and keeps three old files. Without that rotation, `cut_log` limits it,
and so does the role's timer `sf-cut-logs` while fleet's daemons are stopped.
"""

import fcntl
import json
import os
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from fleet.model.console.console_log import ConsolePart
from fleet.model.domains.driver_errors import file_errors
from fleet.storage.home import CONSOLE_LOG

FILES: Final = (CONSOLE_LOG, *(f"{CONSOLE_LOG}.{number}" for number in range(3)))  # newest first
FILE_BYTES_MAX: Final = 4 * 1024**2  # a file of virtlogd never reaches this size
# Keeps offsets stable across rotations: the inode, start offset and end offset of the newest file at the last read.
_POSITION: Final = "console.position"


def read_log(folder: Path, offset: int, limit: int) -> ConsolePart:
    """Return at most `limit` bytes. A negative `offset` counts from the end; it is clamped to the text that is left."""
    with file_errors("the log of the console cannot be read"), ExitStack() as stack:
        # In this order, a concurrent rotation can show a file twice but cannot hide one.
        files: dict[int, tuple[int, int]] = {}
        for name in FILES:
            with suppress(FileNotFoundError):
                file = stack.enter_context((folder / name).open("rb")).fileno()
                found = os.fstat(file)
                files.setdefault(found.st_ino, (file, found.st_size))
        if not files:
            return ConsolePart(b"", 0)
        end = _end(folder, {inode: size for inode, (_, size) in files.items()})
        begins = end - sum(size for _, size in files.values())
        offset = min(max(end + offset if offset < 0 else offset, begins), end)
        content = b""
        for file, size in reversed(files.values()):
            inside = offset + len(content) - begins
            if 0 <= inside < size:
                content += os.pread(file, min(limit - len(content), size - inside), inside)
            begins += size
        return ConsolePart(content, offset + len(content))


def put_before(folder: Path, part: ConsolePart) -> None:
    """Prepend the log from the guest's previous node, and continue its offsets."""
    path = folder / FILES[1]
    temporary = folder / f"{FILES[1]}.new"
    with file_errors("the log of the console cannot be kept"):
        if not path.exists():  # else an earlier attempt wrote it
            temporary.write_bytes(part.content)
            _write_position(folder, (temporary.stat().st_ino, part.next_offset - len(part.content), part.next_offset))
            temporary.rename(path)


def cut_log(folder: Path) -> None:
    """Empty a log that has grown too large; its last part is kept as an old file."""
    path = folder / CONSOLE_LOG
    with suppress(OSError):
        if path.stat().st_size <= FILE_BYTES_MAX:
            return
        with path.open("r+b") as log:
            fcntl.flock(log, fcntl.LOCK_EX)  # against the node's other daemon
            found = os.fstat(log.fileno())
            if found.st_size <= FILE_BYTES_MAX:
                return
            end = _end(folder, {found.st_ino: found.st_size})
            log.seek(-FILE_BYTES_MAX, os.SEEK_END)
            try:
                (folder / FILES[1]).write_bytes(log.read(FILE_BYTES_MAX))
            except OSError:  # this log may be what has filled the disk
                (folder / FILES[1]).unlink(missing_ok=True)
            log.truncate(0)  # QEMU appends: it continues at the new end
            _write_position(folder, (found.st_ino, end, end))


def _end(folder: Path, sizes: dict[int, int]) -> int:
    """Return the end offset of the log. `sizes` maps inodes to file sizes, newest first."""
    inode = known_begin = known_end = 0
    with suppress(OSError, ValueError):
        inode, known_begin, known_end = json.loads((folder / _POSITION).read_text())
    inodes = list(sizes)
    if inode in sizes:
        end = known_begin + sum(sizes[each] for each in inodes[: inodes.index(inode) + 1])
    else:  # text that was written and rotated away since the last read is not counted
        end = known_end + sum(sizes.values())
    end = max(end, sum(sizes.values()))  # `sf-cut-logs` writes no position, and no offset may be negative
    now = (inodes[0], end - sizes[inodes[0]], end)
    if now != (inode, known_begin, known_end):
        _write_position(folder, now)
    return end


def _write_position(folder: Path, position: tuple[int, int, int]) -> None:
    temporary = folder / f"{_POSITION}.{threading.get_native_id()}"
    with suppress(OSError):  # on a full disk the log can still be read
        temporary.write_text(json.dumps(position))
        temporary.replace(folder / _POSITION)
