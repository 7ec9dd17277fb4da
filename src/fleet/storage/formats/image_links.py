"""The other files that a disk image names in its header. QEMU opens them although no domain definition lists them."""

import os
import struct
from typing import Final, NamedTuple

from fleet.storage.formats.image_file import BACKING_FORMAT_EXTENSION, DATA_FILE_EXTENSION
from fleet.storage.formats.qcow2 import QCOW2_MAGIC, Qcow2Header

HEADER_BYTES_MAX: Final = 2 * 1024**2  # qcow2 keeps the names in its first cluster, and this is the largest one
# libvirt's names of the formats in which QEMU follows no link.
SELF_CONTAINED: Final = frozenset({"raw", "iso", "luks", "vdi", "vpc", "vhd", "vhdx", "parallels", "bochs", "dmg"})
_EXTENSION: Final = struct.Struct(">II")  # type and length
_OTHER_LINKING_MAGICS: Final = (b"QED\0", b"KDMV", b"COWD", b"# Disk DescriptorFile")


class Link(NamedTuple):
    name: str  # as the header has it: absolute, relative, or with a protocol
    format: str  # empty: QEMU detects it


class UnknownLinks(ValueError):
    """The image may name other files. The message completes a sentence that begins with the image."""


def read_links(header: bytes, image_format: str) -> list[Link]:
    """Return the backing file and the data file. `header` is the start of the image; an empty format is detected."""
    if image_format not in {"", "qcow", "qcow2"} or header.startswith(_OTHER_LINKING_MAGICS):
        raise UnknownLinks("has a format whose backing files fleet cannot read")
    if not header.startswith(QCOW2_MAGIC):
        if image_format:
            raise UnknownLinks(f"is not a valid {image_format} image")
        return []
    fields = Qcow2Header.parse(header)  # the older qcow has its backing file at the same place
    extensions = _read_extensions(header, fields) if fields.version > 1 else {}
    links = []
    if fields.backing_offset and fields.backing_bytes:
        name = _text(header, fields.backing_offset, fields.backing_bytes)
        links.append(Link(name, extensions.get(BACKING_FORMAT_EXTENSION, "")))
    if DATA_FILE_EXTENSION in extensions:
        links.append(Link(extensions[DATA_FILE_EXTENSION], "raw"))
    return links


def _read_extensions(header: bytes, fields: Qcow2Header) -> dict[int, str]:
    extensions = {}
    offset = fields.header_bytes
    end = min(fields.backing_offset or len(header), len(header))
    while offset + _EXTENSION.size <= end:
        kind, length = _EXTENSION.unpack_from(header, offset)
        if kind == 0:
            break
        offset += _EXTENSION.size
        extensions[kind] = _text(header, offset, length)
        offset += -(-length // 8) * 8
    return extensions


def _text(header: bytes, offset: int, length: int) -> str:
    if offset + length > len(header):
        raise UnknownLinks("has a damaged header")
    return os.fsdecode(header[offset : offset + length].partition(b"\0")[0])
