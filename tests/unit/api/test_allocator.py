"""The resident memory of this process, with glibc's own allocator."""

import asyncio
import platform

import psutil
import pytest

from fleet.api import allocator
from tests.servers import wait_until

BLOCK_BYTES = 64 * 1024  # below the size from which glibc maps a block separately
BLOCKS = 2000


def resident_bytes():
    return psutil.Process().memory_info().rss


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
def test_memory_freed_between_live_blocks_returns_to_the_system(monkeypatch):
    monkeypatch.setattr(allocator, "TRIM_EVERY_SECONDS", 0.01)
    blocks = [b"x" * BLOCK_BYTES for _ in range(BLOCKS)]
    goal = resident_bytes() - BLOCKS * BLOCK_BYTES // 2
    blocks[:] = blocks[::10]

    async def trim_until_smaller():
        trimmer = asyncio.create_task(allocator.trim_periodically())
        await asyncio.to_thread(wait_until, lambda: resident_bytes() < goal, seconds=30, what="the process shrinks")
        trimmer.cancel()

    asyncio.run(trim_until_smaller())
