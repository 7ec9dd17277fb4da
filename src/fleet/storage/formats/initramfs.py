"""Tells whether an initramfs is truncated. It is a series of cpio archives, of which the last is often compressed."""

import bz2
import gzip
import lzma
import zlib
from typing import Final

from fleet.storage.formats.boot_sector import Readable

_PIECE_BYTES: Final = 1024**2
_HEAD_BYTES: Final = 4096
_READS_MAX: Final = 2_000_000  # bounds the time for a file of countless empty blocks
_UNPACKED_MB_MAX: Final = 4096
_CPIO_MAGIC: Final = b"07070"
_CPIO_HEADER_BYTES: Final = 110
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_ZSTD_RLE_BLOCK: Final = 1
_LZ4_MAGIC: Final = b"\x02\x21\x4c\x18"  # of the legacy format, the only one that Linux reads
_LZ4_BLOCK_BYTES_MAX: Final = 9 * 1024**2  # for 8 MiB that do not compress
_LZO_MAGIC: Final = b"\x89LZO\0\r\n\x1a\n"
_LZO_VERSION_MIN: Final = 0x0940  # earlier versions of lzop wrote a shorter header
_LZO_FILTER: Final = 0x800
_LZO_DATA_CHECKSUMS: Final = 0x101  # a flag each for Adler-32 and CRC-32
_LZO_PACKED_CHECKSUMS: Final = 0x202


class _Content:
    def __init__(self, file: Readable, size: int) -> None:
        self._file = file
        self.size = size
        self._reads = 0

    def read(self, at: int, length: int) -> bytes:
        if at + length > self.size:
            raise EOFError
        self._reads += 1
        if self._reads > _READS_MAX or length > _PIECE_BYTES:
            raise ValueError("no real archive is built like this")
        self._file.seek(at)
        return self._file.read(length)


def is_truncated(file: Readable, size: int) -> bool:
    """What cannot be parsed gets the benefit of the doubt: Linux allows other data after the last archive."""
    content = _Content(file, size)
    at = 0
    try:
        while at < size:
            head = content.read(at, min(_HEAD_BYTES, size - at))
            if head.startswith(_CPIO_MAGIC):
                at = _cpio_end(content, at)
            elif head.startswith(_ZSTD_MAGIC):
                at = _zstd_end(content, at)
            elif head.startswith(_LZ4_MAGIC):
                at = _lz4_end(content, at)
            elif head.startswith(_LZO_MAGIC):
                at = _lzo_end(content, at)
            elif head.startswith(b"\0"):
                at += len(head) - len(head.lstrip(b"\0"))
            else:
                file.seek(at)
                _unpack(file, head)
                return False
    except EOFError:
        return True
    except (ValueError, OSError, zlib.error, lzma.LZMAError):
        return False
    return at > size


def _cpio_end(content: _Content, at: int) -> int:
    while True:
        header = content.read(at, _CPIO_HEADER_BYTES).decode("ascii")
        data_bytes = int.from_bytes(bytes.fromhex(header[54:62]))
        name_bytes = int.from_bytes(bytes.fromhex(header[94:102]))
        name = content.read(at + _CPIO_HEADER_BYTES, name_bytes)
        at += _CPIO_HEADER_BYTES + name_bytes
        if name.rstrip(b"\0") == b"TRAILER!!!":
            return at
        at += -at % 4 + data_bytes
        at += -at % 4


def _zstd_end(content: _Content, at: int) -> int:
    """Skip a frame of RFC 8878 by the lengths of its blocks."""
    (flags,) = content.read(at + 4, 1)
    is_single_segment = bool(flags & 0x20)
    window_bytes = 0 if is_single_segment else 1
    dictionary_bytes = (0, 1, 2, 4)[flags & 3]
    content_size_bytes = (1 if is_single_segment else 0, 2, 4, 8)[flags >> 6]
    checksum_bytes = 4 if flags & 4 else 0
    at += 5 + window_bytes + dictionary_bytes + content_size_bytes
    is_last = False
    while not is_last:
        block = int.from_bytes(content.read(at, 3), "little")
        is_last = bool(block & 1)
        block_bytes = 1 if (block >> 1) & 3 == _ZSTD_RLE_BLOCK else block >> 3
        at += 3 + block_bytes
    return at + checksum_bytes


def _lz4_end(content: _Content, at: int) -> int:
    """The format has no end mark, so a cut between two blocks does not show."""
    at += len(_LZ4_MAGIC)
    while at + 4 < content.size:
        block_bytes = int.from_bytes(content.read(at, 4), "little")
        if not 0 < block_bytes <= _LZ4_BLOCK_BYTES_MAX:
            break
        at += 4 + block_bytes
    return at


def _lzo_end(content: _Content, at: int) -> int:
    """Skip a file of lzop by the lengths of its blocks."""
    if int.from_bytes(content.read(at + 9, 2)) < _LZO_VERSION_MIN:
        raise ValueError("unknown header")
    flags = int.from_bytes(content.read(at + 17, 4))
    at += 37 if flags & _LZO_FILTER else 33
    (name_bytes,) = content.read(at, 1)
    at += 1 + name_bytes + 4  # a checksum ends the header
    while True:
        data_bytes = int.from_bytes(content.read(at, 4))
        if data_bytes == 0:
            return at + 4
        packed_bytes = int.from_bytes(content.read(at + 4, 4))
        checksums = (flags & _LZO_DATA_CHECKSUMS).bit_count()
        if packed_bytes < data_bytes:
            checksums += (flags & _LZO_PACKED_CHECKSUMS).bit_count()
        at += 8 + 4 * checksums + packed_bytes


def _unpack(file: Readable, head: bytes) -> None:
    """Raise EOFError if a stream that Python can read ends early."""
    unpacker: bz2.BZ2Decompressor | lzma.LZMADecompressor
    if head.startswith(b"\x1f\x8b"):
        with gzip.GzipFile(fileobj=file, mode="rb") as stream:
            stream.seek(_UNPACKED_MB_MAX * 1024**2)
        return
    if head.startswith(b"BZh"):
        unpacker = bz2.BZ2Decompressor()
    elif head.startswith((b"\xfd7zXZ", b"\x5d\0\0")):
        unpacker = lzma.LZMADecompressor()  # `lzma.open` would take padding for a further, truncated stream
    else:
        return
    unpacked_bytes = 0
    while not unpacker.eof and unpacked_bytes < _UNPACKED_MB_MAX * 1024**2:
        packed = file.read(_PIECE_BYTES) if unpacker.needs_input else b""
        if unpacker.needs_input and not packed:
            raise EOFError
        unpacked_bytes += len(unpacker.decompress(packed, _PIECE_BYTES))
