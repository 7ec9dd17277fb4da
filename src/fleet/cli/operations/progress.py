"""The status line of `--wait`."""

import time
from typing import Final, Self

from fleet.cli.printing.output import Output, console, echo, printable

STALL_SECONDS: Final = 5.0


class StatusLine:
    """A spinner on standard error. Lines must go through its `console`, or they mix with the spinner."""

    def __init__(self, output: Output) -> None:
        from rich.status import Status  # tab completion imports this module

        self.console = console(error=True)
        self._spinner = Status("", console=self.console)
        self._output = output
        self._text = ""
        self._since = 0.0
        self._noted = ""

    def __enter__(self) -> Self:
        self._spinner.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._spinner.stop()

    def show(self, text: str, hint: str = "") -> None:
        """Set the text. If it stalls, print it once with its hint, or because only a terminal shows the spinner."""
        from rich.text import Text

        text = self._output.reworded(text)
        if text != self._text:
            self._text = text
            self._since = time.monotonic()
            self._spinner.update(Text(printable(text, keep="")))  # It would parse a plain string as markup.
        elif text != self._noted and time.monotonic() - self._since >= STALL_SECONDS:
            self._noted = text
            if self._output.is_human and (hint or not self.console.is_interactive):
                echo(self.console, f"note: {text}; {hint}" if hint else f"note: {text}", "dim")
