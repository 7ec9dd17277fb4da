"""The files that a description may name: those in its own folder, and in the folders below it."""

import os
import re
import stat
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path, PurePosixPath
from typing import Final, Protocol

from fleet.cli.disk_import.file_names import folded
from fleet.cli.guest_import.source_guest import DiskFile, Span, Unavailable
from fleet.client.errors import reason

NAME_LENGTH_MAX: Final = 1024
_SHOWN_MAX: Final = 200
_URL_OR_DRIVE: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:/|\[[^\]]*\] ")  # also a datastore: [store1] web/web.vmdk


class Package(Protocol):
    """A folder or an archive."""

    def find(self, name: str) -> Span | Unavailable: ...

    def names(self) -> Iterable[str]:
        """Return the names of the files beside the description."""


def path_parts(name: str) -> tuple[str, ...] | None:
    """Return None unless the name leads downwards from a folder."""
    slashed = name.replace("\\", "/")
    path = PurePosixPath(slashed)
    if len(name) > NAME_LENGTH_MAX or "\0" in name or _URL_OR_DRIVE.match(slashed):
        return None
    return None if path.is_absolute() or ".." in path.parts else path.parts


def quoted(name: str) -> str:
    """The end of a path tells most, so a message keeps that."""
    return repr(name if len(name) <= _SHOWN_MAX else f"…{name[-_SHOWN_MAX:]}")


class OwnFolder:
    def __init__(self, description: Path) -> None:
        self._root = description.parent.resolve()
        self._listings: dict[Path, dict[str, list[str]]] = {}

    def names(self) -> list[str]:
        return sorted(name for spellings in self._listing(self._root).values() for name in spellings)

    def find(self, name: str) -> Span | Unavailable:
        outside = Unavailable(f"{quoted(name)} is outside the description's folder, so fleet does not read it")
        parts = path_parts(name.removeprefix(f"{self._root}/"))
        if parts is None:
            return outside
        path = self._root
        for part in parts:
            spellings = self._listing(path).get(folded(part), [])
            if len(spellings) > 1 and part not in spellings:
                return Unavailable(f"{quoted(name)} can mean {quoted(spellings[0])} or {quoted(spellings[1])}")
            if not spellings:
                return Unavailable(f"{quoted(name)} is missing from {self._root}")
            path = Path(os.path.realpath(path / (part if part in spellings else spellings[0])))
            if not path.is_relative_to(self._root):
                return Unavailable(f"{quoted(name)} is a link that leaves the description's folder")
        try:
            status = path.stat()
        except OSError as error:
            return Unavailable(f"{quoted(name)} cannot be read: {reason(error)}")
        if not stat.S_ISREG(status.st_mode):  # an unpacked archive may hold the device node of the host's disk
            return Unavailable(f"{quoted(name)} is not a regular file")
        return Span(path, 0, status.st_size)

    def disk_file(self, name: str, disk_format: str | None = None) -> DiskFile | Unavailable:
        found = self.find(name)
        return found if isinstance(found, Unavailable) else DiskFile(found.path, disk_format)

    def _listing(self, folder: Path) -> dict[str, list[str]]:
        if folder not in self._listings:
            spellings = defaultdict(list)
            try:
                names = sorted(entry.name for entry in folder.iterdir())
            except (FileNotFoundError, NotADirectoryError):
                names = []
            for name in names:
                spellings[folded(name)].append(name)
            self._listings[folder] = dict(spellings)
        return self._listings[folder]
