"""One lab runs at a time. The tests share it, and each leaves it without guests."""

import contextlib
import os
import re
from collections.abc import Iterator
from types import ModuleType

import pytest

from tests.hypervisor.conftest import host_packages
from tests.lab import stages
from tests.lab.kept import kept_lab
from tests.lab.lab import Lab

__all__ = ["host_packages"]

DENIALS = "journalctl --quiet --output=cat _TRANSPORT=kernel _TRANSPORT=audit | grep 'apparmor=\"DENIED\"' || true"
# When a snapshot's first disk is released, libvirt rewrites the profile without the scratch files of the others. QEMU
# tries to reopen each read-only just before it closes it, and ignores the failure.
HARMLESS_DENIAL = re.compile(r'operation="open" .*\.scratch\.qcow2" .* requested_mask="r" ')


class RunningLab(contextlib.ExitStack):
    stage: str | None = None

    def of_stage(self, stage: str) -> Lab:
        if os.environ.get("FLEET_TEST_KEPT_LAB"):
            kept = kept_lab()
            assert kept and kept.stage == stage, f"FLEET_TEST_KEPT_LAB needs `./dev lab up {stage}`"  # noqa: PT018
            return kept.attach()
        if stage != self.stage:
            self.close()
            self.stage = None
            self.lab = self.enter_context(stages.boot(stage))
            self.stage = stage
        return self.lab


def stage_of(module: ModuleType) -> str:
    return getattr(module, "STAGE", "local")


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Boot each stage once. The last one comes first, so that a build that fails does so early."""
    items.sort(key=lambda item: stages.STAGES.index(stage_of(item.module)), reverse=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function, call: pytest.CallInfo[None]):
    lab = (item.funcargs or {}).get("lab")
    if lab and call.excinfo:
        call.excinfo.value.add_note(lab.last_output())
    return (yield)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """The summary can be an hour away."""
    if report.failed:
        print(f"\n{report.longreprtext}", flush=True)


@pytest.fixture(scope="session")
def running_lab() -> Iterator[RunningLab]:
    with RunningLab() as running:
        yield running


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest, running_lab: RunningLab) -> Iterator[Lab]:
    """The lab in the module's `STAGE`, by default `local`."""
    lab = running_lab.of_stage(stage_of(request.module))
    yield lab
    lab.fleet("ctl verify-ledger")
    for machine in lab.hypervisors.values():
        denials = machine.run(DENIALS).splitlines()
        assert [denial for denial in denials if not HARMLESS_DENIAL.search(denial)] == []
