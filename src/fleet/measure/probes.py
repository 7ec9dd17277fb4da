"""Calls that may block forever, as a GPU driver or a dead network file system can."""

import os
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Generic, TypeVar

T = TypeVar("T")


class TimedCall(Generic[T]):
    """Runs a function in a daemon thread, with a timeout. While one call is blocked, no second one starts."""

    def __init__(self, function: Callable[[], T], timeout_seconds: float) -> None:
        self._function = function
        self._timeout_seconds = timeout_seconds
        self._last: Future[T] | None = None

    def __call__(self) -> T:
        if self._last is not None and not self._last.done():
            raise TimeoutError("an earlier probe is still blocked")
        result: Future[T] = Future()
        threading.Thread(target=self._run, args=(result,), name="probe", daemon=True).start()
        self._last = result  # only now: a thread that failed to start must not count as blocked
        if not wait([result], self._timeout_seconds).done:
            raise TimeoutError(f"no answer within {self._timeout_seconds:g} s")
        return result.result()

    def _run(self, result: Future[T]) -> None:
        try:
            result.set_result(self._function())
        except Exception as error:  # noqa: BLE001  # raised again in the calling thread
            result.set_exception(error)


def write_and_read_back(folder: str) -> None:
    """Write a small temporary file through to the disk and compare it. Raises OSError."""
    content = b"fleet write probe\n" * 64
    with tempfile.NamedTemporaryFile(prefix=".fleet-write-probe-", dir=folder, buffering=0) as file:
        file.write(content)
        os.fsync(file)
        if os.pread(file.fileno(), len(content), 0) != content:
            raise OSError("the written data does not read back")
