"""The installed `sf-client` says that it is not the client of Shaken Fist."""

import subprocess
import sys
from pathlib import Path

import pytest

from fleet.cli import alias


def run(program: str, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    command = [Path(sys.executable).with_name(program), *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=True)


@pytest.mark.system
def test_only_the_alias_explains_itself():
    assert run("sf-client", "--help").stdout == f"{alias.HELP}\n{run('fleet', '--help').stdout}"


@pytest.mark.parametrize(("environment", "note"), [({}, ""), ({"SHAKENFIST_API_URL": "x"}, f"{alias.MISTAKEN}\n")])
def test_note_leaves_the_output_of_scripts_alone(environment, note, capsys):
    alias.explain(["--simple", "instance", "list"], environment)

    assert capsys.readouterr() == ("", note)
