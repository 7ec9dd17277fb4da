"""The real daemons report on their host only as its services."""

import pytest

from fleet.ledger.checks import host_health
from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.model.access.actor import FLEET
from tests.servers import wait_until

pytestmark = pytest.mark.system


def test_reconciler_reports_its_host(rig):
    rig.start("reconciler", more={"STATE_DIRECTORY": str(rig.folder)})

    wait_until(lambda: host_health.notable(rig.db), seconds=60, what="a report")

    (host,) = host_health.notable(rig.db)
    assert host.name == "test-machine"
    assert host.skew_seconds is not None


@pytest.mark.parametrize("is_service", [True, False])
def test_node_of_a_trial_says_nothing_about_its_machine(rig, is_service):
    environment = {"STATE_DIRECTORY": str(rig.folder)} if is_service else {}
    node_registry.register(rig.db, NodeIn(name="test-machine", declared={"backend": "simulated"}), by=FLEET)

    assert rig.start("resources", "--once", more=environment).wait(60) == 0, rig.logs()

    metrics = node_registry.get(rig.db, "test-machine").metrics
    assert ("host_clock_seconds" in metrics) == is_service
    assert metrics["borrows_disks"] is True
