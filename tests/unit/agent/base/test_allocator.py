"""With glibc's own allocator. `tests/unit/daemons/test_worker.py` covers the arenas, which need a new process."""

import platform

import psutil
import pytest

from fleet.agent.base import allocator
from fleet.disk_stream.sums import BLOCK_BYTES

BLOCKS = 2000


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
def test_trim_returns_memory_that_was_freed_between_live_blocks():
    blocks = [b"x" * BLOCK_BYTES for _ in range(BLOCKS)]
    resident_bytes = psutil.Process().memory_info().rss
    blocks[:] = blocks[::10]

    allocator.trim()

    assert psutil.Process().memory_info().rss < resident_bytes - BLOCKS * BLOCK_BYTES // 2
