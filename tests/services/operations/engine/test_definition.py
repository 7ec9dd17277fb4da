"""What a new domain keeps of the guest that its node has reported."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.hypervisor.contract import GuestInfo
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.model.board import BOARD_VERSION, FIRST_BOARD_VERSION
from fleet.model.disks import ROOT
from fleet.model.errors import WorkerSilent
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import running

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


@pytest.mark.parametrize("version", [FIRST_BOARD_VERSION, BOARD_VERSION])
def test_evacuation_keeps_the_board_and_the_bus_of_each_disk(site, monkeypatch, version):
    specs = []
    create = SimulatedHypervisor.create

    def note(driver, spec, *others):
        specs.append(spec)
        create(driver, spec, *others)

    reported = GuestInfo(machine="q35", board_version=version, sata_disks=(ROOT, "first"))
    monkeypatch.setattr(SimulatedHypervisor, "create", note)
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda *_: reported)
    disks = [{"name": name, "size_gb": 1} for name in ("first", "added")]
    running(site, "n1", data_disks=disks, virtual_hardware={"disk_bus": "sata"})
    site.context = replace(site.context, ask=Mock(side_effect=WorkerSilent("the node is off")))

    site.run(site.evacuate(rebuild=True))

    assert [(spec.board_version, spec.virtio_disks) for spec in specs] == [(BOARD_VERSION, ()), (version, ("added",))]
