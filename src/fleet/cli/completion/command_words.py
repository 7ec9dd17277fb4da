"""The names of commands and options, for a tab completion that imports neither typer nor the commands.

`tools/reference/command_words.py` generates the table.
"""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Final, TypedDict

from fleet.cli.parsing.global_options import HELP_OPTIONS

TABLE: Final = Path(__file__).with_suffix(".json")


class Words(TypedDict):
    """What may follow one command."""

    commands: list[str]
    options: list[list[str]]  # the spellings of each option that may be given once
    repeatable: list[str]


def following(typed: Sequence[str], incomplete: str) -> list[str] | None:
    """Return the commands or options that may follow the typed words, or None if the table cannot tell."""
    table: dict[str, Words] = json.loads(TABLE.read_bytes())
    path = "fleet"
    arguments = list(typed)
    while arguments and f"{path} {arguments[0]}" in table:
        path += f" {arguments.pop(0)}"
    words = table[path]
    if words["commands"] and arguments:  # an alias, or an option of the group
        return None
    if not incomplete.startswith("-"):
        return words["commands"] or None
    if "=" in incomplete or "--" in arguments:
        return None
    given = {argument.partition("=")[0] for argument in arguments}
    unused = [spellings for spellings in [*words["options"], HELP_OPTIONS] if given.isdisjoint(spellings)]
    return [spelling for spellings in unused for spelling in spellings] + words["repeatable"]
