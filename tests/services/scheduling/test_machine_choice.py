"""Machine types in a fleet whose node n1 has a newer QEMU than the others."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import InvalidRequest, WorkerSilent
from fleet.model.nodes.features import Feature
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.runtime import cluster_config
from fleet.services.scheduling.place import Refusal
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import begin, carry_on, running

pytestmark = pytest.mark.system

OLD = "pc-q35-7.2"
NEW = "pc-q35-10.0"
CHANGES = "events WHERE message = 'machine type changed'"

site = sites.site_on_emptied_ledger


def report(site, name, machines, features=tuple(Feature)):
    offer = {"networks": ["lan"], "landing": {"uri": name}}
    node_registry.report_worker(site.db, name, {**offer, "machines": machines, "features": list(features)})
    site.context.views.peek()


@pytest.fixture(autouse=True)
def specs(site, monkeypatch):
    """What the drivers were given to create and to migrate."""
    given = []

    def note(name):
        original = getattr(SimulatedHypervisor, name)

        def call(driver, spec, *others):
            given.append(spec)
            original(driver, spec, *others)

        monkeypatch.setattr(SimulatedHypervisor, name, call)

    note("create")
    note("migrate")
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda *_: GuestInfo(machine=given[-1].machine))
    report(site, "n1", [OLD, NEW])
    for name in sites.OTHERS:
        report(site, name, [OLD])
    return given


@pytest.fixture
def newer(site):
    cluster_config.put(site.db, "MACHINE_TYPE", NEW, by="")
    site.context.configuration.forget()
    uuid = running(site)
    assert (site.instance(uuid).node, site.instance(uuid).guest["machine"]) == ("n1", NEW)
    return uuid


def test_new_guest_gets_a_type_that_cordoned_nodes_have_too(site):
    site.schedule("cordoned", *sites.OTHERS)
    with pytest.raises(InvalidRequest, match="no node has"):
        cluster_config.put(site.db, "MACHINE_TYPE", "pc-q35-72", by="")

    assert site.instance(running(site, "n1")).guest["machine"] == OLD


def test_only_a_guest_without_memory_changes_its_type(site, newer):
    def migrate():
        return migrate_instance(site.context, site.instance(newer), by=FLEET)

    assert isinstance(migrate(), Refusal)
    site.stop(newer)
    site.work()
    execute(site.db, "UPDATE instances SET sleeping = 1")
    assert isinstance(migrate(), Refusal)
    execute(site.db, "UPDATE instances SET sleeping = 0")

    accepted = migrate()
    carry_on(site, accepted.operation_id)

    assert f"the destination lacks the machine type {NEW}, so the guest gets {OLD}" in accepted.warnings
    assert (site.instance(newer).guest["machine"], site.count(CHANGES)) == (OLD, 1)


def test_evacuation_changes_the_type(site, newer):
    site.context = replace(site.context, ask=Mock(side_effect=WorkerSilent("the node is off")))

    site.run(site.evacuate(rebuild=True))

    assert (site.instance(newer).guest["machine"], site.count(CHANGES)) == (OLD, 1)


def test_windows_keeps_its_type_in_a_cold_move_and_an_evacuation(site, specs):
    cluster_config.put(site.db, "MACHINE_TYPE", NEW, by="")
    site.context.configuration.forget()
    uuid = running(site, virtual_hardware={"os": "windows", "clock": "utc", "firmware": "bios", "tpm": False})
    site.stop(uuid)
    site.work()
    assert isinstance(migrate_instance(site.context, site.instance(uuid), by=FLEET), Refusal)

    site.context = replace(site.context, ask=Mock(side_effect=WorkerSilent("the node is off")))
    site.run(site.evacuate(rebuild=True))

    assert ([spec.machine for spec in specs], site.count(CHANGES)) == ([NEW], 0)


def test_ordinary_move_keeps_the_type_and_names_buffered_disks(site, specs, monkeypatch):
    monkeypatch.setattr(SimulatedHypervisor, "receive", lambda *_, **__: ["root", "unknown"])

    carry_on(site, begin(site, running(site, "n1"), "n2"))

    assert (specs[-1].machine, specs[-1].buffered_disks, site.count(CHANGES)) == ("", ("root",), 0)
    assert specs[-1].keeps_io_thread
