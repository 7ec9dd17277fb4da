"""Calls that may block forever, as a GPU driver or a dead network file system can."""

import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any, TypeVar

T = TypeVar("T")


class TimeLimit:
    """Runs calls in daemon threads. While one is overdue, no other starts, so blocked threads do not pile up."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._overdue: set[Future[Any]] = set()

    def run(self, action: Callable[[], T]) -> T:
        """Raises TimeoutError, or the error of `action`. Any thread may call this."""
        if self._overdue:
            raise TimeoutError("an earlier probe is still blocked")
        result: Future[T] = Future()
        threading.Thread(target=_complete, args=(result, action), name="probe", daemon=True).start()
        if not wait([result], self.seconds).done:
            self._overdue.add(result)
            result.add_done_callback(self._overdue.discard)
            raise TimeoutError(f"no answer within {self.seconds:g} s")
        return result.result()


def in_thread(name: str, action: Callable[[], T]) -> Future[T]:
    """Run `action` in a daemon thread. A hanging thread of an executor would block the exit of the process."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(action())
        except BaseException as error:  # noqa: BLE001 - the future raises it again
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future


def _complete(result: Future[T], action: Callable[[], T]) -> None:
    try:
        result.set_result(action())
    except Exception as error:  # noqa: BLE001  # raised again in the calling thread
        result.set_exception(error)
