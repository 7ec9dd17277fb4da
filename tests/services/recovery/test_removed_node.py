"""No work waits for a removed node, and a node that returns is not sold twice."""

import pytest

from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.services.inventory import nodes
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from fleet.services.recovery import lost_node, removed_node
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.domains import ADMIN, ON_N1, compare, ledger_state
from tests.support.rigs.operation_steps import begin, running
from tests.support.services.operation_requests import cancel_operation

pytestmark = pytest.mark.system

site = sites.site


def delete_on_dead_node(site) -> str:
    created = site.create(**ON_N1)
    cancel_operation(site.context, created.operation_id)
    site.run(site.evacuate())
    delete_instance(site.context, created.uuid, None, by=FLEET)
    assert ledger_state(site, created.uuid) == ("deleting", "n1", 0)
    return created.uuid


def test_removal_completes_waiting_delete(site):
    uuid = delete_on_dead_node(site)

    removed_node.remove(site.context, "n1", ADMIN)

    assert site.instance(uuid).state == "deleted"
    assert operations.all_open(site.db, uuid) == []


def test_reconciler_completes_delete_that_an_earlier_release_stranded(site):
    uuid = delete_on_dead_node(site)
    nodes.remove(site.db, "n1", ADMIN)

    removed_node.end_stranded(site.context)

    assert site.instance(uuid).state == "deleted"
    assert operations.all_open(site.db, uuid) == []


def test_node_is_not_given_up_under_a_moving_evacuation(site):
    (uuid,) = site.fill(1)
    task = site.evacuate(rebuild=True)
    site.step(site.step(task))
    assert len(site.charges(uuid)) == 2

    with pytest.raises(Conflict, match="is being evacuated"):
        lost_node.give_up(site.context, "n1", ADMIN)

    site.run(task)
    lost_node.give_up(site.context, "n1", ADMIN)
    assert site.instance(uuid).state == "running"


def test_destination_is_given_up_with_a_reservation_that_no_operation_holds(site):
    uuid = running(site, "n1")
    begin(site, uuid, "n2")
    execute(site.db, "DELETE FROM operations WHERE kind = 'migrate'")

    lost_node.give_up(site.context, "n2", ADMIN)

    assert ledger_state(site, uuid) == ("running", "n1", 1)


def test_guest_that_left_just_before_its_source_died_keeps_a_charge(site):
    uuid = running(site, "n1")
    migration = begin(site, uuid, "n2")
    site.carry_out(migration)

    def dies(point):
        if point == "worker_after_hypervisor_migrate":
            raise SystemExit

    with pytest.raises(SystemExit):
        site.carry_out(migration, fault=dies)
    lost_node.give_up(site.context, "n1", ADMIN)

    assert ledger_state(site, uuid) == ("running", "n2", 1)


def given_up(site, backend="simulated", **fields) -> str:
    uuid = site.create(disk_gb=600, **ON_N1, **fields).uuid
    site.work()
    lost_node.give_up(site.context, "n1", ADMIN)
    node_registry.register(site.db, NodeIn(name="n1", declared={"backend": backend}), by=FLEET)
    return uuid


def admits(site, disk_gb: int) -> bool:
    samples.open_compared(site.db)
    site.context.views.refresh()
    request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, "disk_gb": disk_gb, **ON_N1})
    return isinstance(create_instance(site.context, "system", request, by=FLEET), Created)


def test_returning_node_opens_when_its_guests_are_charged_again(site):
    uuid = given_up(site)
    site.publish("n1")
    assert not admits(site, 1)

    compare(site, "n1")

    assert ledger_state(site, uuid) == ("running", "n1", 1)
    assert not admits(site, 600)
    assert admits(site, 1)
    assert site.differences() == []


def test_returning_node_opens_when_its_guests_are_gone(site):
    uuid = given_up(site)
    site.driver("n1").delete(uuid)
    site.publish("n1")

    compare(site, "n1")

    assert ledger_state(site, uuid) == ("error", "n1", 0)
    assert admits(site, 600)


def test_deleting_the_lost_instances_ends_the_wait(site):
    uuid = given_up(site)
    site.publish("n1")

    delete_instance(site.context, uuid, None, by=FLEET)

    assert admits(site, 600)


def test_returning_node_is_not_admitted_as_unsized(site):
    cluster_config.store(site.db, "ADMIT_UNSIZED_NODES", "true", by="test")
    site.context.configuration.forget()
    given_up(site)

    assert not admits(site, 600)


@pytest.mark.parametrize("case", [{"backend": "qemu"}, {"external": True}])
def test_node_whose_instances_no_worker_compares_opens_with_its_first_sample(site, case):
    given_up(site, **case)

    site.publish("n1")

    assert nodes.get(site.db, "n1").state == "active"


def test_guest_that_arrived_paused_is_not_stopped_after_a_successful_start(site):
    uuid = running(site, "n1")
    site.stop(uuid)
    site.work()
    migration = begin(site, uuid, "n2")
    site.carry_out(migration)
    site.carry_out(migration)
    start = change_power(site.context, uuid, None, OperationKind.START, by=FLEET).operation_id

    lost_node.give_up(site.context, "n1", ADMIN)
    site.work()
    site.work()

    assert (site.operation(start).state, site.instance(uuid).state) == ("cancelled", "stopped")
