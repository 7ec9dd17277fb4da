"""The tests pass in any user's shell."""

import locale
import os
import re
import sys
import time
from pathlib import Path

import pytest

from tests.support.programs.terminal import Terminal
from tests.user_shell import download_environment

REPOSITORY = Path(__file__).parents[2]
PROXY = "http://127.0.0.1:9"
HOSTILE = {
    "TERM": "dumb",
    "FORCE_COLOR": "1",
    "CLICOLOR_FORCE": "1",
    "PY_COLORS": "1",
    "TTY_COMPATIBLE": "1",
    "GITHUB_ACTIONS": "true",
    "TERMINAL_WIDTH": "20",
    "LINES": "3",
    "ANSIBLE_FORCE_COLOR": "1",
    "LANG": "de_DE.ISO-8859-1",
    "LANGUAGE": "de",
    "LC_ALL": "C",
    "PYTHONCOERCECLOCALE": "0",
    "TZ": "<+14>-14",
    "http_proxy": PROXY,
    "ALL_PROXY": PROXY,
    "FLEET_URL": PROXY,
    "FLEET_NAMESPACE": "somebody",
}
MARKER = "FLEET_TEST_HOSTILE_SHELL"
SAMPLE = (
    f"{__file__}::test_process_has_nothing_of_the_shell",
    "tests/unit/cli/test_app.py::test_no_command_prints_full_help",
    "tests/unit/cli/test_app.py::test_help_exits_0",
    "tests/unit/cli/printing/test_output.py",
    "tests/unit/client/test_credentials.py",
)


def test_process_has_nothing_of_the_shell(request: pytest.FixtureRequest) -> None:
    assert {name for name in HOSTILE if name in os.environ} == {"TERM", "LANG", "TZ"}
    assert (os.environ["TERM"], os.environ["LANG"], os.environ["TZ"]) == ("xterm", "C.UTF-8", "UTC")
    assert "COLUMNS" not in os.environ
    assert time.localtime().tm_gmtoff == 0
    assert locale.getencoding() == "UTF-8"
    if not (request.config.option.usepdb or request.config.option.trace):
        assert not any(map(os.isatty, (0, 1, 2)))
    if MARKER in os.environ:
        assert download_environment()["http_proxy"] == PROXY


@pytest.mark.system
@pytest.mark.parametrize("processes", ["-n0", "-n1"])
def test_sample_passes_in_a_hostile_terminal_and_the_report_has_colours(processes: str) -> None:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = ["env", f"--chdir={REPOSITORY}", sys.executable, "-m", "pytest", "-s", processes, *SAMPLE]

    with Terminal(command, inherited | HOSTILE | {MARKER: "1"}) as terminal:
        report = terminal.expect(b"time per layer") + terminal.expect(b" in ")
        assert re.search(rb"\x1b\[1m\d+ passed", report), report.decode()
        assert b" failed\x1b" not in report, report.decode()
        assert terminal.exit_code() == 0
