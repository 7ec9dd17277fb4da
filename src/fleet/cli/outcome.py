"""Exit codes, and the exceptions that end a command with a message."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

DONE: Final = 0
REFUSED: Final = 1
USAGE: Final = 2
UNREACHABLE: Final = 3
INTERRUPTED: Final = 130


class CliRefusal(Exception):
    """A refused request. `--json` prints the problem `document`; other formats print `message` and `hints`."""

    def __init__(self, document: Mapping[str, Any], *, message: str = "", hints: Sequence[str] = ()) -> None:
        super().__init__(message or str(document.get("detail") or document.get("title") or document))
        self.document = dict(document)
        self.hints = tuple(hints)


class Misused(Exception):
    """Invalid arguments, input files or configuration."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class Unexpected(Exception):
    """The command cannot continue with the response that it got."""
