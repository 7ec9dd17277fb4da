"""Settings of glibc's malloc; see mallopt(3)."""

import ctypes
import os
from typing import Final

ARENAS: Final = 2
_M_ARENA_MAX: Final = -8  # from malloc.h


def limit_arenas() -> None:
    """Call this before threads start. `MALLOC_ARENA_MAX` in the environment overrides it.

    By default glibc has up to eight arenas for each core. Each keeps what its threads have freed, so a worker would
    grow by the peak of every thread. Threads that take turns on one interpreter gain nothing from that many.
    """
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt") and "MALLOC_ARENA_MAX" not in os.environ:
        libc.mallopt(_M_ARENA_MAX, ARENAS)
