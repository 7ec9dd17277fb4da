"""Keeps a worker from staying as large as its busiest moments have made it.

glibc gives threads arenas of their own, and each arena keeps the buffers that its last snapshot or restore has freed.
`malloc_trim` does not release the top of such an arena. The threads mostly allocate under the GIL, so they can share.
"""

import ctypes
import platform
from typing import Final

_M_ARENA_MAX: Final = -8  # of malloc.h
_GLIBC: Final = ctypes.CDLL(None) if platform.libc_ver()[0] == "glibc" else None


def use_one_arena() -> None:
    """Call this before threads start. Unlike `MALLOC_ARENA_MAX`, it does not pass to child processes."""
    if _GLIBC is not None:
        _GLIBC.mallopt(_M_ARENA_MAX, 1)


def trim() -> None:
    """Return freed memory to the system, also where live blocks surround it."""
    if _GLIBC is not None:
        _GLIBC.malloc_trim(ctypes.c_size_t(0))
