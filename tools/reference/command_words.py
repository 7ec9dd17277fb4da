"""Generates the table from which bash completes commands and options. A test fails when it is out of date."""

import json
from collections.abc import Iterator
from typing import Any, Final

from fleet.cli.completion.command_words import Words
from tools.reference.cli import command_tree

COMMAND: Final = "python -m tools.reference.command_words > src/fleet/cli/completion/command_words.json"


def table() -> str:
    """Return a JSON object with one line for each command, so that its diffs are readable."""
    lines = [f"{json.dumps(path)}: {json.dumps(words)}" for path, words in _walk(command_tree(), "fleet")]
    return "{\n" + ",\n".join(lines) + "\n}\n"


def _walk(command: Any, path: str) -> Iterator[tuple[str, Words]]:
    children = {name: child for name, child in getattr(command, "commands", {}).items() if not child.hidden}
    words = Words(commands=list(children), options=[], repeatable=[])
    for parameter in command.params:
        if parameter.param_type_name != "option" or parameter.hidden:
            continue
        spellings = [*parameter.opts, *parameter.secondary_opts]
        if parameter.multiple:
            words["repeatable"] += spellings
        else:
            words["options"].append(spellings)
    yield path, words
    for name, child in children.items():
        yield from _walk(child, f"{path} {name}")


if __name__ == "__main__":
    print(table(), end="")
