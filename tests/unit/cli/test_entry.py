"""What the program `fleet` imports before it answers."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
from fleet.cli.entry import main
main()
"""


def completed(line: str, folder) -> tuple[list[str], set[str]]:
    """Return the offered words and the imported modules. There is no key, so no request is sent."""
    environment = os.environ | {
        "_FLEET_COMPLETE": "complete_bash",
        "COMP_WORDS": line,
        "COMP_CWORD": str(line.count(" ")),
        "FLEET_KEY_FILE": str(folder / "missing"),
    }
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=True)
    return done.stdout.split(), set(done.stderr.split())


@pytest.mark.parametrize(
    ("line", "expected", "unused"),
    [
        ("fleet inst", ["instance"], {"fleet.client", "fleet.model"}),
        ("fleet instance stop web --wa", ["--wait", "--wait-seconds"], {"fleet.client", "fleet.model"}),
        ("fleet instance stop w", [], {"fleet.client.client", "fleet.model"}),
        ("fleet instance list --state ru", ["running"], {"fleet.client"}),
        ("fleet explain --strategy bi", ["binpack"], {"fleet.client", "numpy"}),
    ],
)
def test_usual_completion_imports_no_command(line, expected, unused, tmp_path):
    offered, imported = completed(line, tmp_path)

    assert offered == expected
    assert imported & {*unused, "fleet.cli.app", "pydantic", "rich", "typer"} == set()


def test_typer_completes_the_other_words(tmp_path):
    offered, _ = completed("fleet --json inst", tmp_path)

    assert offered == ["instance"]


def test_command_ends_with_its_exit_code():
    done = subprocess.run([sys.executable, "-c", PROGRAM, "nonsense"], capture_output=True, timeout=60, check=False)

    assert done.returncode == 2
