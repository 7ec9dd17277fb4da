"""What a new domain keeps of the guest that its node has reported."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.model.access.actor import FLEET
from fleet.model.disks import ROOT
from fleet.model.domains.board import BOARD_VERSION, FIRST_BOARD_VERSION
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import WorkerSilent
from fleet.services.operations.creation.recreate import recreate
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.operation_steps import forked, running

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


@pytest.fixture
def specs(monkeypatch):
    """Those of all new domains."""
    noted = []
    create = SimulatedHypervisor.create

    def note(driver, spec, *others):
        noted.append(spec)
        create(driver, spec, *others)

    monkeypatch.setattr(SimulatedHypervisor, "create", note)
    return noted


@pytest.mark.parametrize("version", [FIRST_BOARD_VERSION, BOARD_VERSION])
def test_evacuation_keeps_the_board_and_the_bus_of_each_disk(site, specs, monkeypatch, version):
    reported = GuestInfo(machine="q35", board_version=version, sata_disks=(ROOT, "first"))
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda *_: reported)
    disks = [{"name": name, "size_gb": 1} for name in ("first", "added")]
    running(site, "n1", data_disks=disks, virtual_hardware={"disk_bus": "sata"})
    site.context = replace(site.context, ask=Mock(side_effect=WorkerSilent("the node is off")))

    site.run(site.evacuate(rebuild=True))

    assert [(spec.board_version, spec.virtio_disks) for spec in specs] == [(BOARD_VERSION, ()), (version, ("added",))]


@pytest.mark.parametrize(
    ("version", "has_settings"), [(FIRST_BOARD_VERSION, False), (FIRST_BOARD_VERSION, True), (BOARD_VERSION, True)]
)
def test_fork_and_recreate_keep_the_board(site, specs, monkeypatch, version, has_settings):
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda *_: GuestInfo(machine="q35", board_version=version))
    uuid = running(site, "n1")
    snapshot = taken(site, uuid)
    if not has_settings:  # as 0.4.0 has taken it
        execute(site.db, "UPDATE disk_snapshots SET guest_settings = NULL")

    forked(site, uuid)
    site.work()
    delete_instance(site.context, uuid, None, by=FLEET)
    site.work()
    recreate(site.context, snapshot, may_name_addresses=True, by=FLEET)
    site.work()
    running(site, name="copy", snapshot=snapshot.uuid)

    assert [spec.board_version for spec in specs] == [BOARD_VERSION, version, version, BOARD_VERSION]
