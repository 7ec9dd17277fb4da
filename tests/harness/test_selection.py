"""`./dev test`, `./dev test --system` and `./dev test --extended` divide the suite between them."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.selection import Selection

MARKS = {
    "plain": set(),
    "slow": {"slow"},
    "system": {"system"},
    "extended": {"system", "extended"},
    "soak": {"soak"},
    "system soak": {"system", "soak"},
    "extended soak": {"system", "extended", "soak"},
}


@pytest.mark.parametrize(
    ("selection", "named", "expected"),
    [
        (Selection(), False, {"plain", "slow"}),
        (Selection(system=True), False, {"system"}),
        (Selection(extended=True), False, {"extended"}),
        (Selection(system=True, extended=True), False, {"system", "extended"}),
        (Selection(quick=True), False, {"plain"}),
        (Selection(soak=True), False, set(MARKS)),
        (Selection(), True, {"plain", "slow", "system", "extended"}),
        (Selection(system=True), True, {"plain", "slow", "system", "extended"}),
    ],
)
def test_command_runs_tests_by_their_marks(selection: Selection, named: bool, expected: set[str]) -> None:
    assert {name for name, marks in MARKS.items() if selection.runs(marks, named=named)} == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("def test_a(): ...", {"test", "soak"}),
        ("@pytest.mark.system\ndef test_a(): ...", {"test", "system", "soak"}),
        ("CASES = [pytest.param(1, marks=pytest.mark.system)]", {"test", "system", "soak"}),
        ("class TestA:\n    pytestmark = pytest.mark.system", {"test", "system", "soak"}),
        ("pytestmark = [pytest.mark.timeout(9), pytest.mark.system]", {"system", "soak"}),
        ("pytestmark = pytest.mark.soak", {"soak"}),
    ],
)
def test_file_is_imported_only_if_a_test_of_it_may_run(tmp_path: Path, text: str, expected: set[str]) -> None:
    path = tmp_path / "test_a.py"
    path.write_text(text)
    commands = {"test": Selection(), "system": Selection(system=True), "soak": Selection(soak=True)}

    assert {name for name, selection in commands.items() if selection.needs_file(path)} == expected


@pytest.mark.slow
def test_named_system_test_is_collected_without_the_option() -> None:
    name = "tests/deploy/test_rollback.py::test_interrupted_rollback_continues"
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "system", name]

    output = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True, timeout=120)

    assert name in output.splitlines()
