"""A list looks the same with and without rich's console."""

import os
import subprocess
import sys

import pytest

from tests.support.programs.terminal import Terminal

PROGRAM = """
import os, sys, termios
from fleet.cli.printing import output, plain_console
os.environ.pop("COLUMNS", None)
os.environ.update(setting.split("=") for setting in sys.argv[2:])
if sys.stdout.isatty():
    termios.tcsetwinsize(sys.stdout, (24, int(sys.argv[1])))

def print_list():
    printer = output.Output(output.OutputFormat.HUMAN)
    printer.listing([{"name": "web", "memory_mb": 512, "disk_gb": 8}], ["name", "memory_mb", "disk_gb"])
    print(printer.width, "---")

print_list()
print("rich.console" in sys.modules, "---")
plain_console.is_enough = lambda: False
print_list()
"""


@pytest.mark.parametrize(
    ("words", "needs_rich"),
    [
        ("100", False),
        ("0", False),
        ("20", False),  # the headings take two lines
        ("10", False),  # no table fits
        ("100 COLUMNS=60", False),
        ("100 COLUMNS=wide NO_COLOR=1", False),
        ("100 TERM=dumb", True),
        ("100 TTY_COMPATIBLE=0", True),
    ],
)
def test_list_on_a_terminal(words, needs_rich):
    with Terminal([sys.executable, "-c", PROGRAM, *words.split()], os.environ) as terminal:
        own = terminal.expect(b"---\r\n")
        has_imported_rich = terminal.expect(b"---\r\n")
        of_rich = terminal.expect(b"---\r\n")

    assert own == of_rich
    assert has_imported_rich.decode().strip() == str(needs_rich)


@pytest.mark.parametrize(("words", "needs_rich"), [("0", False), ("0 FORCE_COLOR=1", True)])
def test_list_in_a_pipe(words, needs_rich):
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM, *words.split()], text=True, timeout=60)

    own, has_imported_rich, of_rich, _ = printed.split("---\n")
    assert own == of_rich
    assert has_imported_rich.strip() == str(needs_rich)
