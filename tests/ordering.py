"""The order in which the processes of a parallel run collect and run the files."""

from collections.abc import Generator

import pytest

FIRST = (
    "tests/deploy/test_fleet.py",
    "tests/hypervisor/libvirt/test_driver_on_qemu.py",
    "tests/terraform/test_with_opentofu.py",
)
"""Long files. If they started late, the other processes would be idle at the end."""


class FileOrder:
    """A plugin for process `number` of `count`."""

    def __init__(self, number: int, count: int) -> None:
        self._number = number
        self._count = count

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(
        self, collector: pytest.Collector
    ) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        """Each process starts elsewhere in a folder. In lockstep, all would compile every file that lacks bytecode."""
        report = yield
        if isinstance(collector, pytest.Directory):
            start = len(report.result) * self._number // self._count
            report.result = report.result[start:] + report.result[:start]
        return report

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """xdist needs the same order in all processes."""
        items.sort(key=lambda item: (not item.nodeid.startswith(FIRST), item.path.parts))
