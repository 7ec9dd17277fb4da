"""Printing a new key or token."""

import os
import stat
import sys
from collections.abc import Mapping
from typing import Annotated, Any

from typer import Option

from fleet.cli.printing.output import Output, note

Bare = Annotated[bool, Option("--bare", help="Print only the secret, as its file must hold it")]


def print_secret(output: Output, answer: Mapping[str, Any], field: str, *, bare: bool) -> None:
    if bare:
        output.lines([answer[field]])
        return
    output.record(answer)
    if output.is_human and _is_redirected_to_file():
        note(f"the file got a table; --bare prints only the {field}")


def _is_redirected_to_file() -> bool:
    try:
        return stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode)
    except (OSError, ValueError):
        return False
