"""The operation `end_rescue` on a simulated node."""

from unittest.mock import patch

from fleet.agent.dispatch import carry_out
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.records import instances, operations
from fleet.model.driver_errors import refused
from fleet.services.operations import end_rescue
from fleet.services.recovery.fencing import wanted_state
from tests.support.attempts import finish_operations
from tests.support.disk_setup import TwoNodes
from tests.support.rescue_setup import rescue_image


def test_failed_removal_records_that_the_rescue_system_is_off(db, tmp_path):
    """An instance that stayed `running` would get its broken root started after a crash or a boot of its host."""
    site = TwoNodes(db, tmp_path)
    with site.client:
        site.call("POST", "/stop")
        finish_operations(db, site.worker, site.uuid)
        site.call("POST", "/rescue", image=rescue_image(db))
        finish_operations(db, site.worker, site.uuid)
    end_rescue.request(site.ctx, site.uuid, "its node is being drained")
    [removal] = operations.unfinished(db, site.uuid)

    with patch.object(SimulatedHypervisor, "remove_rescue", side_effect=refused("it is busy")):
        carry_out(site.worker, removal.uuid)

    instance = instances.get(db, site.uuid)
    assert (instance.state, instance.rescue.is_over) == ("stopped", True)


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
