"""A machine for the preflight of a worker on a simulated node."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.agent.creation import preflight
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.measure.facts import MemoryFacts
from fleet.model.base.units import GIB, MIB
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.nodes.abilities import Abilities


class Host:
    """A machine that has exactly what the rig's instance needs beside the default reservations."""

    available_mb = 2048 + 512
    free_gb = 20 + 1
    networks: tuple[str, ...] | None = ("default",)

    def memory(self) -> MemoryFacts:
        return MemoryFacts(total_bytes=64 * GIB, available_bytes=self.available_mb * MIB)

    def abilities(self) -> Abilities:
        if self.networks is None:
            raise HypervisorError(Fault.UNREACHABLE, "libvirtd is down")
        return Abilities(version="test", networks=self.networks)

    def disk_usage(self, path: Path) -> SimpleNamespace:
        path.stat()
        return SimpleNamespace(free=self.free_gb * GIB)


def install(monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host()
    monkeypatch.setattr(shutil, "disk_usage", host.disk_usage)
    monkeypatch.setattr(SimulatedHypervisor, "abilities", host.abilities)
    monkeypatch.setattr(preflight, "MEASURE_SECONDS", 60)  # a busy machine must take the same path
    return host
