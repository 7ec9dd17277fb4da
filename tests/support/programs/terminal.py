"""A command in a pseudo-terminal, as a user would run it."""

import os
import select
import subprocess
import termios
import time
from collections.abc import Mapping, Sequence
from typing import Self

WAIT_SECONDS_MAX = 120
ESCAPE = b"\x1d"


class Terminal:
    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self._screen, self._device = os.openpty()
        self._settings = termios.tcgetattr(self._device)
        self._unread = b""
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), self._device)
        # Tests that a script runs in the background would pass on that they ignore SIGINT.
        command = ["env", "--default-signal=INT", *command]
        self.process = subprocess.Popen(command, env={**environment, "COLUMNS": "200"}, **streams)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.process.kill()
        self.process.wait(WAIT_SECONDS_MAX)
        os.close(self._screen)
        os.close(self._device)

    @property
    def is_restored(self) -> bool:
        return termios.tcgetattr(self._device) == self._settings

    def press(self, keys: bytes) -> None:
        os.write(self._screen, keys)

    def expect(self, text: bytes) -> bytes:
        """Wait until the screen shows `text`. Return what came between the previous match and it."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while text not in self._unread:
            seconds = max(0.0, deadline - time.monotonic())
            assert seconds, f"no {text!r} in {self._unread[-2000:]!r}"
            if select.select([self._screen], [], [], seconds)[0]:
                self._unread += os.read(self._screen, 65536)
        before, _, self._unread = self._unread.partition(text)
        return before

    def exit_code(self) -> int:
        return self.process.wait(WAIT_SECONDS_MAX)
