"""Each command and option that a message of the source recommends exists."""

import re
from pathlib import Path

import pytest
import typer

import fleet
from fleet.cli.app import COMMANDS, app
from fleet.cli.parsing.global_options import GLOBAL_FLAGS, GLOBAL_OPTIONS

HINT = re.compile(rf"""(?:[`"]|: |; )fleet ((?:{"|".join(COMMANDS)}) [^`";,\n]*)""")


@pytest.fixture(scope="module")
def root():
    group = typer.main.get_command(app)
    for name in COMMANDS:
        group.load(name)
    return group


def options_of(command):
    return {name for parameter in command.params for name in (*parameter.opts, *parameter.secondary_opts)}


def exists(command, hint):
    words = hint.split()
    while hasattr(command, "commands") and words and words[0][0].isalpha():
        command = command.commands.get(words.pop(0))
    if command is None:
        return False
    return set(re.findall(r"--[a-z-]+", hint)) <= {*options_of(command), *GLOBAL_FLAGS, *GLOBAL_OPTIONS, "--help"}


def test_hints_name_real_commands_and_options(root):
    files = [file for kind in ("py", "js") for file in Path(fleet.__file__).parent.rglob(f"*.{kind}")]
    hints = {hint for file in files for hint in HINT.findall(file.read_text(encoding="utf-8"))}

    assert len(hints) > 100
    assert [hint for hint in sorted(hints) if not exists(root, hint)] == []


def test_every_dry_run_has_an_exit_code(root):
    commands = [root]
    while commands:
        command = commands.pop()
        commands += getattr(command, "commands", {}).values()
        assert "--dry-run" not in options_of(command) or "--exit-code" in options_of(command), command.name
