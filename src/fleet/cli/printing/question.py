"""Asks the user before data is destroyed."""

import sys

from fleet.cli.outcome import Misused
from fleet.cli.printing.output import note, warn


def has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def agrees(question: str) -> bool:
    note(f"{question} [y/N]")
    return sys.stdin.readline().strip().lower() in {"y", "yes"}


def confirm_loss(loss: str, question: str) -> None:
    """For a command that needs `--yes` without a terminal."""
    if not has_terminal():
        raise Misused(f"{loss}, and there is no terminal to ask", "add --yes if you mean it")
    warn(loss)
    if not agrees(question):
        raise Misused("nothing was changed")
