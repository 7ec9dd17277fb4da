"""The destination of a migration gets what the guest's seed was made from, also after a rename and a rebuild."""

import json

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.model.access.actor import FLEET
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.node import guests
from tests.support.ledger import fleet_setup
from tests.support.rigs.rig import Rig

pytestmark = pytest.mark.system


def record_receives(monkeypatch, specs: list) -> None:
    def receive(_driver, spec, *_arguments, **_options):
        specs.append(spec)
        return ()

    monkeypatch.setattr(SimulatedHypervisor, "receive", receive)


def test_migration_of_a_rebuilt_instance_waits_for_its_host_name(rig: Rig, monkeypatch) -> None:
    received = []
    record_receives(monkeypatch, received)
    monkeypatch.setattr("fleet.services.operations.moves.migrate.ASK_AGAIN_SECONDS", 0)
    made = rig.create(name="renamed", placement={"node": "n1"})
    rig.carry_out(made.operation_id)
    macs = ("52:54:00:00:00:01",)
    rebuilt = "UPDATE instances SET origin = 'rebuilt', guest = :facts"
    fleet_setup.execute(rig.db, rebuilt, facts=json.dumps({"macs": macs}))
    instance = rig.instance(made.uuid)
    operation = migrate_instance(rig.context, instance, "n2", by=FLEET).operation_id

    assert rig.carry_out(operation) is WorkResult.WAITS
    rig.as_node("n1").call(guests.report_facts, instance.node_id, made.uuid, GuestInfo(macs=macs, host_name="web"))
    rig.carry_out(operation)

    [spec] = received
    assert (spec.host_name, spec.interfaces) == ("web", ())


@pytest.mark.parametrize(("reported", "sent"), [(3600, 3600), (None, None), (10**20, None)])
def test_new_seed_is_in_utc_and_a_moved_one_keeps_its_offset(rig: Rig, monkeypatch, reported, sent) -> None:
    specs = []
    create = SimulatedHypervisor.create

    def record_create(driver, spec, progress):
        specs.append(spec)
        create(driver, spec, progress)

    monkeypatch.setattr(SimulatedHypervisor, "create", record_create)
    record_receives(monkeypatch, specs)
    made = rig.create(placement={"node": "n1"})
    rig.carry_out(made.operation_id)
    info = GuestInfo(host_name="web", seed_utc_offset_seconds=reported)
    rig.as_node("n1").call(guests.report_facts, rig.instance(made.uuid).node_id, made.uuid, info)

    rig.carry_out(migrate_instance(rig.context, rig.instance(made.uuid), "n2", by=FLEET).operation_id)

    assert [spec.seed_utc_offset_seconds for spec in specs] == [0, sent]
