"""Code that runs only when the simulation says so, one call at a time.

Python cannot suspend a plain function, so each process has a thread. Only one thread runs at any moment: the
simulation hands a baton to the process, and gets it back when the process pauses or ends.
"""

import threading
from collections.abc import Callable


class Killed(BaseException):
    """Unwinds a process. Like a real kill, it passes every handler for errors."""


class Process:
    def __init__(self, name: str, body: Callable[[], object]) -> None:
        self.name = name
        self.next_call = ""  # the call before which it has paused
        self.trouble = ""  # happens to the next call that it applies to
        self.has_ended = False
        self._body = body
        self._stops_before: Callable[[str], bool] | None = None
        self._is_killed = False
        self._error: BaseException | None = None
        self._thread: threading.Thread | None = None
        self._its_turn = threading.Semaphore(0)
        self._our_turn = threading.Semaphore(0)

    def advance(self, stops_before: Callable[[str], bool] | None) -> None:
        """Run until the process is about to make a call that `stops_before` accepts. None: until it ends."""
        self._stops_before = stops_before
        if self._thread is None and stops_before is None:  # it will not pause, so it needs no thread
            self._run()
        elif self._thread is None:
            self._thread = threading.Thread(target=self._run, name=self.name, daemon=True)
            self._thread.start()
            self._our_turn.acquire()
        else:
            self._its_turn.release()
            self._our_turn.acquire()
        if self._error is not None:
            raise self._error

    def before(self, call: str) -> None:
        """The process itself says here which call it makes next."""
        self.next_call = call
        if not self._is_killed and self._stops_before is not None and self._stops_before(call):
            self._our_turn.release()
            self._its_turn.acquire()
        if self._is_killed:
            raise Killed

    def kill(self) -> None:
        self._is_killed = True
        if self._thread is not None and not self.has_ended:
            self.advance(None)

    def _run(self) -> None:
        try:
            self._body()
        except Killed:
            pass
        except BaseException as error:  # noqa: BLE001 - `advance` raises it in the simulation's thread
            self._error = error
        self.has_ended = True
        self._our_turn.release()
