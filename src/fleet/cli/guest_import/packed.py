"""Finds and reads a file of an OVF package, which may be split into chunks and compressed."""

import gzip
import io
import os
import zlib
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

from fleet.cli.disk_import.file_names import folded
from fleet.cli.guest_import.own_folder import Package, quoted
from fleet.cli.guest_import.source_guest import BadGuest, PackedFile, Span, Unavailable
from fleet.model.base.units import MIB

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

GZIP_MAGIC: Final = b"\x1f\x8b\x08"
_ZEROS: Final = bytes(MIB)


def find_spans(package: Package, name: str) -> tuple[Span, ...] | Unavailable:
    """Return the file, or else its chunks: NAME.000000000, NAME.000000001 and so on."""
    whole = package.find(name)
    if isinstance(whole, Span):
        return (whole,)
    chunks = []
    for index in count():
        chunk = package.find(f"{name}.{index:09}")
        if isinstance(chunk, Unavailable):
            break
        chunks.append(chunk)
    if not chunks:
        return whole
    prefix = folded(f"{name}.")
    suffixes = [folded(other).removeprefix(prefix) for other in package.names() if folded(other).startswith(prefix)]
    if sum(suffix.isdigit() for suffix in suffixes) > len(chunks):
        return Unavailable(f"{quoted(name)} lacks its chunk {len(chunks):09}")
    return tuple(chunks)


def is_gzip(spans: Sequence[Span]) -> bool:
    """The content tells, since people unpack a disk and leave `ovf:compression` in the description."""
    with io.BufferedReader(_Joined(spans)) as file:
        return file.read(len(GZIP_MAGIC)) == GZIP_MAGIC


def blocks(spans: Sequence[Span]) -> Iterator[bytes]:
    with _Joined(spans) as file:
        yield from iter(lambda: file.read(MIB), b"")


def unpack(packed: PackedFile, target: Path, watch: Callable[[], None] = lambda: None) -> None:
    """Write the file's content to a new, sparse file. `watch` comes before each write, and may raise."""
    with io.BufferedReader(_Joined(packed.spans), MIB) as joined, target.open("xb") as output:
        source = gzip.GzipFile(fileobj=joined) if packed.is_gzip else joined
        try:
            for block in iter(lambda: source.read(MIB), b""):
                if block == _ZEROS:
                    output.seek(len(block), os.SEEK_CUR)
                else:
                    watch()
                    output.write(block)
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise BadGuest(f"{quoted(packed.name)} is truncated or damaged ({error}); copy it again") from None
        output.truncate()


class _Joined(io.RawIOBase):
    """Reads the spans one after another."""

    def __init__(self, spans: Sequence[Span]) -> None:
        self._remaining = [span for span in reversed(spans) if span.size_bytes]

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: "WriteableBuffer", /) -> int:
        if not self._remaining:
            return 0
        span = self._remaining.pop()
        with span.path.open("rb", buffering=0) as file:
            file.seek(span.offset)
            length = file.readinto(memoryview(buffer)[: span.size_bytes])
        if not length:
            raise BadGuest(f"{span.path} became shorter while it was read; wait until its copy is complete")
        if length < span.size_bytes:
            self._remaining.append(Span(span.path, span.offset + length, span.size_bytes - length))
        return length
