"""Test times and skipped tests are grouped by folder."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.layers import OTHER_COMMANDS, LayerTimes, layer_of


@pytest.mark.parametrize(
    ("nodeid", "layer"),
    [
        ("tests/ledger/test_admission.py::test_x", "ledger"),
        ("tests/unit/model/test_capacity.py::TestX::test_y[a/b]", "unit"),
        ("tests/test_top.py::test_z", "(top)"),
    ],
)
def test_layer_is_first_folder_under_tests(nodeid: str, layer: str) -> None:
    assert layer_of(nodeid) == layer


def test_slowest_files_are_listed_with_the_time_of_all_phases() -> None:
    times = LayerTimes()
    for nodeid, phase, seconds in [("a.py::x", "call", 3), ("b.py::x", "setup", 2), ("b.py::y", "call", 2)]:
        times.pytest_runtest_logreport(
            pytest.TestReport(nodeid, ("", 0, ""), {}, "passed", None, phase, duration=seconds)
        )
    lines = []

    times.pytest_terminal_summary(SimpleNamespace(section=lines.append, write_line=lines.append))

    assert lines[:3] == ["slowest files", "    4.0 s  b.py", "    3.0 s  a.py"]


def test_run_ends_with_each_layer_that_could_not_run(tmp_path: Path) -> None:
    files = {
        "conftest.py": "from tests.layers import NotRun\n"
        "def pytest_configure(config): config.pluginmanager.register(NotRun(is_default_run=True))",
        "unit/test_a.py": "def test_runs(): pass",
        "ledger/test_b.py": "def test_runs(): pass\ndef test_race(): pytest.skip('no MariaDB')",
        "hypervisor/test_c.py": "pytest.skip('no libvirt', allow_module_level=True)",
    }
    for name, code in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"import pytest\n{code}\n")
    environment = {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    output = subprocess.check_output(
        [sys.executable, "-m", "pytest", "-rs"], cwd=tmp_path, env=os.environ | environment, text=True, timeout=120
    )

    assert output.splitlines()[-6:-1] == [
        "hypervisor: 1 of 1 tests could not run",
        "      1  no libvirt",
        "ledger: 1 of 2 tests could not run",
        "      1  no MariaDB",
        OTHER_COMMANDS,
    ]
