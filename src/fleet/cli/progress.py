"""The status line of `--wait`."""

import time
from typing import Final, Self

from rich.status import Status
from rich.text import Text

from fleet.cli.output import Output, console, echo, printable

STALL_SECONDS: Final = 5.0


class StatusLine(Status):
    """A spinner on standard error. Lines must go through its `console`, or they mix with the spinner."""

    def __init__(self, output: Output) -> None:
        super().__init__("", console=console(error=True))
        self._is_human = output.is_human
        self._text = ""
        self._since = 0.0
        self._noted = ""

    def __enter__(self) -> Self:
        self.start()
        return self

    def show(self, text: str, hint: str = "") -> None:
        """Set the text. If it stalls, print it once with its hint, or because only a terminal shows the spinner."""
        if text != self._text:
            self._text = text
            self._since = time.monotonic()
            self.update(Text(printable(text, keep="")))  # The spinner would parse a plain string as markup.
        elif text != self._noted and time.monotonic() - self._since >= STALL_SECONDS:
            self._noted = text
            if self._is_human and (hint or not self.console.is_interactive):
                echo(self.console, f"note: {text}; {hint}" if hint else f"note: {text}", "dim")
