"""The width and the headings of a list without rich's console, whose import takes a tenth of a short command.

This covers an ordinary terminal or pipe. rich decides wherever the environment asks for something else.
"""

import os
import sys
from contextlib import suppress
from typing import Final

OVERRIDES: Final = ("FORCE_COLOR", "TTY_COMPATIBLE")
DUMB_TERMINALS: Final = frozenset({"dumb", "unknown"})
WIDTH_DEFAULT: Final = 80
STANDARD_DESCRIPTORS: Final = (0, 1, 2)


def is_enough() -> bool:
    is_dumb = os.environ.get("TERM", "").lower() in DUMB_TERMINALS
    return not is_dumb and not any(name in os.environ for name in OVERRIDES)


def width() -> int:
    columns = os.environ.get("COLUMNS", "")
    if columns.isdecimal():
        return int(columns) or WIDTH_DEFAULT
    for descriptor in STANDARD_DESCRIPTORS:
        with suppress(OSError):
            return os.get_terminal_size(descriptor).columns or WIDTH_DEFAULT
    return WIDTH_DEFAULT


def print_bold(text: str) -> None:
    for line in text.split("\n"):
        print(f"\x1b[1m{line}\x1b[0m" if line and sys.stdout.isatty() else line)
