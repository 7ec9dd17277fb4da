"""The mark that keeps QEMU from opening an increment alone, which would show zeros in place of all older blocks.

The mark is the name of a backing file that cannot exist. QEMU's refusal quotes the name, so the name is the advice.
"""

import struct
from typing import Final

NAME: Final = b"/dev/null/this is an increment and no whole disk, so use fleet snapshot export"
NAME_OFFSET: Final = 120  # behind the header of `qcow2_writer.py`, and the end of its empty list of extensions
MARKED_BYTES: Final = NAME_OFFSET + len(NAME)

_POINTER: Final = struct.pack(">QI", NAME_OFFSET, len(NAME))
_POINTER_OFFSET: Final = 8
_POINTER_END: Final = _POINTER_OFFSET + len(_POINTER)


def marked(header: bytes) -> bytes:
    pointing = header[:_POINTER_OFFSET] + _POINTER + header[_POINTER_END:]
    return pointing.ljust(NAME_OFFSET, b"\0") + NAME


def is_marked(head: bytes) -> bool:
    """`head` has at least the first `MARKED_BYTES` of a file."""
    return head[_POINTER_OFFSET:_POINTER_END] == _POINTER and head[NAME_OFFSET:MARKED_BYTES] == NAME


def unmarked(content: bytes, offset: int) -> bytes:
    """Return the range of a marked file at this offset, as if the file named no backing file."""
    start = max(0, _POINTER_OFFSET - offset)
    end = min(len(content), _POINTER_END - offset)
    if start >= end:
        return content
    return content[:start] + bytes(end - start) + content[end:]
