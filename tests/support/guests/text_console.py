"""A user at a guest's text console, who reads the screen and types on it through a VNC viewer."""

import itertools
import os
import re
import time
from pathlib import Path

from tests.deploy.site import wait_until
from tests.support.guests.screen_text import screen_text
from tests.support.guests.vnc_viewer import VncViewer

WAIT_SECONDS_MAX = 1500  # a boot takes a minute on a quiet machine, and many times as long on a busy one
LOOK_SECONDS = 2
KEY_SECONDS = 0.2  # the keyboard holds three characters for a guest that waits for its processor

_command_numbers = itertools.count(1)


class TextConsole:
    def __init__(self, viewer: VncViewer, font: dict[bytes, str]) -> None:
        self.viewer = viewer
        self._font = font

    def text(self) -> str:
        return screen_text(self.viewer.picture(), self._font)

    def shows(self, pattern: str) -> re.Match[str]:
        """Wait until the screen matches the regular expression, in which a dot also matches the end of a line."""
        texts = []

        def matches() -> re.Match[str] | None:
            texts.append(self.text())
            return re.search(pattern, texts[-1], re.DOTALL)

        try:
            wait_until(matches, f"the screen shows {pattern!r}", WAIT_SECONDS_MAX, LOOK_SECONDS)
        except AssertionError as failure:
            failure.add_note(texts[-1])
            raise
        return re.search(pattern, texts[-1], re.DOTALL)

    def answer(self, prompt: str, line: str) -> None:
        self.shows(re.escape(prompt))
        self._enter(line)

    def run(self, command: str) -> str:
        """Return the output of a command that succeeds in a root shell. It must fit on the screen."""
        mark = f"end{next(_command_numbers)}"
        self.shows(":~#")
        self._enter(f"clear; {command}; echo {mark}=$?")
        output, status = self.shows(rf"(.*){mark}=(\d+)\n.*:~#").groups()
        assert status == "0", output
        return output.strip()

    def save_picture(self, name: str) -> None:
        """Keep a picture of the screen, if FLEET_TEST_PICTURES names a folder."""
        folder = os.environ.get("FLEET_TEST_PICTURES")
        if folder:
            self.viewer.picture().save(Path(folder, f"{name}.png"))

    def _enter(self, line: str) -> None:
        for character in f"{line}\n":
            self.viewer.type(character)
            time.sleep(KEY_SECONDS)
