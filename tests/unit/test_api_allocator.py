"""glibc's own statistics, in a process of its own because the limit cannot be undone."""

import platform
import subprocess
import sys

import pytest

from fleet.api.allocator import ARENAS

PROGRAM = """
import ctypes
import threading
from concurrent.futures import ThreadPoolExecutor

from fleet.api import allocator

THREADS = 6
all_running = threading.Barrier(THREADS)

def allocate(size):
    held = bytearray(size)
    all_running.wait()
    return held

allocator.limit_arenas()
with ThreadPoolExecutor(THREADS) as pool:
    list(pool.map(allocate, [4096] * THREADS))
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has arenas")
@pytest.mark.parametrize(("chosen", "expected"), [(None, ARENAS), ("4", 4)])
def test_threads_share_few_arenas_unless_the_operator_chooses(monkeypatch, chosen, expected):
    monkeypatch.delenv("MALLOC_ARENA_MAX", raising=False)
    if chosen:
        monkeypatch.setenv("MALLOC_ARENA_MAX", chosen)

    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)

    assert result.stderr.count("Arena ") == expected
