"""The operation `end_rescue` on a simulated node."""

from dataclasses import replace
from unittest.mock import patch

from fleet.agent.engine.dispatch import carry_out
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.hypervisor.simulated.faults import FaultPlan
from fleet.ledger.capacity import disk_moves
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import refused
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power import end_rescue
from fleet.services.recovery.loss import wanted_state
from tests.support.rigs.attempts import finish_operations
from tests.support.rigs.disk_setup import TwoNodes
from tests.support.services.rescue_setup import rescue_image


def test_failed_removal_leaves_a_stopped_guest_that_can_move(db, tmp_path):
    """An instance that stayed `running` would get its broken root started after a crash or a boot of its host."""
    site = TwoNodes(db, tmp_path)
    with site.client:
        site.call("POST", "/stop")
        finish_operations(db, site.worker, site.uuid)
        site.call("POST", "/rescue", image=rescue_image(db))
        finish_operations(db, site.worker, site.uuid)
    end_rescue.request(site.ctx, site.uuid, "its node is being drained", by=FLEET)
    [removal] = operations.unfinished(db, site.uuid)

    with patch.object(SimulatedHypervisor, "remove_rescue", side_effect=refused("it is busy")):
        carry_out(site.worker, removal.uuid)

    instance = instances.get(db, site.uuid)
    assert (instance.state, instance.rescue) == ("stopped", None)
    assert operations.get(db, removal.uuid).state == "failed"
    assert disk_moves.exact_charge(db, instance, instance.disks) is None
    migrate_instance(site.ctx, instance, None, by=FLEET)
    finish_operations(db, site.worker, site.uuid)
    assert instances.get(db, site.uuid).node != instance.node


def test_drain_does_not_cut_the_power_of_a_rescue_system(db, tmp_path):
    site = TwoNodes(db, tmp_path)
    with site.client:
        site.call("POST", "/stop")
        finish_operations(db, site.worker, site.uuid)
        site.call("POST", "/rescue", image=rescue_image(db))
        finish_operations(db, site.worker, site.uuid)
    end_rescue.request(site.ctx, site.uuid, "its node is being drained", by=FLEET)
    [removal] = operations.unfinished(db, site.uuid)
    driver = site.worker.hypervisor_of(removal.node)
    slow = replace(driver, plan=FaultPlan(delays={"shutdown": 80.0}), sleep=lambda _seconds: None)

    carry_out(replace(site.worker, hypervisor_of=lambda _node: slow), removal.uuid)

    assert "--force" in operations.get(db, removal.uuid).error
    assert instances.get(db, site.uuid).is_in_rescue
    assert driver.is_in_rescue(site.uuid)


def test_fence_starts_the_own_system_only_for_a_start_behind_a_stop(db, tmp_path):
    site = TwoNodes(db, tmp_path)
    with site.client:
        site.call("POST", "/stop")
        finish_operations(db, site.worker, site.uuid)
        site.call("POST", "/rescue", image=rescue_image(db))
        finish_operations(db, site.worker, site.uuid)
        site.call("POST", "/stop")
        site.call("POST", "/start")
    stop, start = operations.unfinished(db, site.uuid)
    instance = instances.get(db, site.uuid)

    assert wanted_state(instance, [stop, start]) == "running"
    assert wanted_state(instance, [start]) == "stopped"
