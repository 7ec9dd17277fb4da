"""Returns freed memory to the system.

glibc gives threads arenas of their own, and each arena keeps what was freed in it. A worker would therefore stay as
large as the sum of its threads' peaks. Fewer arenas (`MALLOC_ARENA_MAX`) help too, but slow the worker in a flood.
"""

import asyncio
import ctypes
from typing import Final

TRIM_EVERY_SECONDS: Final = 10


async def trim_periodically() -> None:
    libc = ctypes.CDLL(None)
    if not hasattr(libc, "malloc_trim"):
        return
    while True:
        await asyncio.sleep(TRIM_EVERY_SECONDS)
        await asyncio.to_thread(libc.malloc_trim, ctypes.c_size_t(0))
