"""An OVA is a tar archive. fleet only notes where its members lie, so no member's name ever becomes a path."""

import io
import tarfile
from itertools import islice
from pathlib import Path
from typing import Final

from fleet.cli.disk_import.file_names import folded
from fleet.cli.guest_import.own_folder import path_parts, quoted
from fleet.cli.guest_import.source_guest import BadGuest, Span, Unavailable

MEMBERS_MAX: Final = 10_000
_HEADER_BYTES_MAX: Final = 16 * 1024


class _Headers(io.FileIO):
    """tarfile reads an extended header into memory, whatever length the archive claims for it."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size is None or not 0 <= size <= _HEADER_BYTES_MAX:
            raise tarfile.ReadError("a header is too long")
        return super().read(size)


class Archive:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._members: dict[tuple[str, ...], tarfile.TarInfo] = {}
        for member in _read_members(path):
            parts = path_parts(member.name)
            if not parts or member.isdir() or parts[-1].startswith("._"):  # macOS adds such a file for each
                continue
            key = tuple(map(folded, parts))
            if key in self._members:
                raise BadGuest(f"the archive holds {quoted(member.name)} twice; pack it again")
            self._members[key] = member
        descriptions = [key for key in self._members if key[-1].endswith(".ovf")]
        if not descriptions:
            raise BadGuest("the archive holds no .ovf file; unpack it with `tar xf`, and give the guest's description")
        if len(descriptions) > 1:
            raise BadGuest("the archive holds several .ovf files; unpack it with `tar xf`, and import each")
        self._folder = descriptions[0][:-1]
        self.description_name = descriptions[0][-1]

    def names(self) -> list[str]:
        return [key[-1] for key in self._members if key[:-1] == self._folder]

    def find(self, name: str) -> Span | Unavailable:
        parts = path_parts(name)
        if parts is None:
            return Unavailable(f"{quoted(name)} is outside the archive, so fleet does not read it")
        member = self._members.get((*self._folder, *map(folded, parts)))
        if member is None:
            return Unavailable(f"{quoted(name)} is missing from the archive")
        if member.issparse():
            return Unavailable(f"{quoted(name)} is packed as a sparse file, so unpack the archive with `tar xf`")
        if not member.isreg():
            return Unavailable(f"{quoted(name)} is a link or a device in the archive, so fleet does not read it")
        return Span(self._path, member.offset_data, member.size)


def _read_members(path: Path) -> list[tarfile.TarInfo]:
    try:
        with _Headers(path) as file, tarfile.open(fileobj=file, mode="r:", encoding="utf-8") as archive:
            members = list(islice(archive, MEMBERS_MAX + 1))
            # tarfile takes a damaged header for the end, which would hide a manifest behind it.
            file.seek(archive.offset)
            has_rest = any(file.read(tarfile.BLOCKSIZE))
    except (tarfile.TarError, ValueError, IndexError, OverflowError, RecursionError) as error:
        raise BadGuest(f"the archive is truncated or damaged ({error}); copy it again") from None
    if len(members) > MEMBERS_MAX:
        raise BadGuest(f"the archive holds more than {MEMBERS_MAX} files, so it is not an OVA")
    if has_rest or any(member.size < 0 for member in members):
        raise BadGuest("the archive is truncated or damaged (a header is invalid); copy it again")
    return members
