"""Tells whether an initramfs is truncated. It is a series of cpio archives, of which the last is often compressed."""

import bz2
import gzip
import io
import lzma
import re
import zlib
from typing import Final

CHECKED_BYTES_MAX: Final = 256 * 1024**2  # the file is checked in memory

_UNPACKED_MB_MAX: Final = 4096
_CPIO_MAGIC: Final = b"07070"
_CPIO_HEADER_BYTES: Final = 110
_PADDING: Final = re.compile(rb"\0*")
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_ZSTD_RLE_BLOCK: Final = 1
_LZ4_MAGIC: Final = b"\x02\x21\x4c\x18"  # of the legacy format, the only one that Linux reads
_LZ4_BLOCK_BYTES_MAX: Final = 9 * 1024**2  # for 8 MiB that do not compress


def is_truncated(content: bytes) -> bool:
    """What cannot be parsed gets the benefit of the doubt: Linux allows other data after the last archive."""
    at = 0
    try:
        while at < len(content):
            if content.startswith(_CPIO_MAGIC, at):
                at = _cpio_end(content, at)
            elif content.startswith(_ZSTD_MAGIC, at):
                at = _zstd_end(content, at)
            elif content.startswith(_LZ4_MAGIC, at):
                at = _lz4_end(content, at)
            elif (padding := _PADDING.match(content, at)) and padding.end() > at:
                at = padding.end()
            else:
                _unpack(content, at)
                return False
    except EOFError:
        return True
    except (ValueError, OSError, zlib.error, lzma.LZMAError):
        return False
    return at > len(content)


def _read(content: bytes, at: int, length: int) -> bytes:
    if at + length > len(content):
        raise EOFError
    return content[at : at + length]


def _cpio_end(content: bytes, at: int) -> int:
    while True:
        header = _read(content, at, _CPIO_HEADER_BYTES).decode("ascii")
        data_bytes = int.from_bytes(bytes.fromhex(header[54:62]))
        name_bytes = int.from_bytes(bytes.fromhex(header[94:102]))
        name = _read(content, at + _CPIO_HEADER_BYTES, name_bytes)
        at += _CPIO_HEADER_BYTES + name_bytes
        if name.rstrip(b"\0") == b"TRAILER!!!":
            return at
        at += -at % 4 + data_bytes
        at += -at % 4


def _zstd_end(content: bytes, at: int) -> int:
    """Skip a frame of RFC 8878 by the lengths of its blocks."""
    (flags,) = _read(content, at + 4, 1)
    is_single_segment = bool(flags & 0x20)
    window_bytes = 0 if is_single_segment else 1
    dictionary_bytes = (0, 1, 2, 4)[flags & 3]
    content_size_bytes = (1 if is_single_segment else 0, 2, 4, 8)[flags >> 6]
    checksum_bytes = 4 if flags & 4 else 0
    at += 5 + window_bytes + dictionary_bytes + content_size_bytes
    is_last = False
    while not is_last:
        block = int.from_bytes(_read(content, at, 3), "little")
        is_last = bool(block & 1)
        block_bytes = 1 if (block >> 1) & 3 == _ZSTD_RLE_BLOCK else block >> 3
        at += 3 + block_bytes
    return at + checksum_bytes


def _lz4_end(content: bytes, at: int) -> int:
    """The format has no end mark, so a cut between two blocks does not show."""
    at += len(_LZ4_MAGIC)
    while at + 4 < len(content):
        block_bytes = int.from_bytes(content[at : at + 4], "little")
        if not 0 < block_bytes <= _LZ4_BLOCK_BYTES_MAX:
            break
        at += 4 + block_bytes
    return at


def _unpack(content: bytes, at: int) -> None:
    """Raise EOFError if a stream that Python can read ends early."""
    unpacker: bz2.BZ2Decompressor | lzma.LZMADecompressor
    if content.startswith(b"\x1f\x8b", at):
        with gzip.open(io.BytesIO(content[at:])) as stream:
            stream.seek(_UNPACKED_MB_MAX * 1024**2)
        return
    if content.startswith(b"BZh", at):
        unpacker = bz2.BZ2Decompressor()
    elif content.startswith((b"\xfd7zXZ", b"\x5d\0\0"), at):
        unpacker = lzma.LZMADecompressor()  # `lzma.open` would take padding for a further, truncated stream
    else:
        return
    packed = content[at:]
    for _ in range(_UNPACKED_MB_MAX):
        unpacker.decompress(packed, 1024**2)
        packed = b""
        if unpacker.eof:
            return
        if unpacker.needs_input:
            raise EOFError
