"""Asks the user before data is destroyed."""

import sys

from fleet.cli.output import note


def has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def agrees(question: str) -> bool:
    note(f"{question} [y/N]")
    return sys.stdin.readline().strip().lower() in {"y", "yes"}
