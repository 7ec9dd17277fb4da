"""Test times are grouped by folder."""

from types import SimpleNamespace

import pytest

from tests.layers import LayerTimes, layer_of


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
