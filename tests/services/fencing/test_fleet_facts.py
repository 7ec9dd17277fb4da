"""The defaults of recovery follow the fence devices and the fleet's size."""

import pytest

from fleet.ledger.nodes import node_registry, power_devices
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.fencing.fence_devices import CEPH, FenceDevice
from fleet.services.fencing import fleet_facts
from tests.support.ledger.fleet_setup import execute
from tests.support.services import placement_setup

DEVICES = {"n0": FenceDevice("fence_dummy", {}), "n1": FenceDevice(CEPH, {})}


@pytest.fixture
def lead(db):
    ctx = placement_setup.context(db)
    lease = leases.acquire(db, "reconciler", "test", 600)

    def turn(devices):
        fleet_facts.store(ctx, lease, devices)
        return cluster_config.load(db)

    return turn


def automatic(config):
    return config.auto_evacuate, config.auto_return, config.auto_leave_broken_host


def changes(db):
    found = events.listing(db, "cluster", "config", newest_first=False)
    return [(event.payload["key"], event.payload["new"]) for event in found if event.message == "default changed"]


def test_fence_device_turns_on_what_the_operator_has_not_set(db, lead):
    assert automatic(lead({})) == (False, False, False)
    cluster_config.store(db, "AUTO_RETURN", "false", by=FLEET)

    assert automatic(lead(DEVICES)) == (True, False, True)
    assert changes(db) == [("AUTO_EVACUATE", "true"), ("AUTO_LEAVE_BROKEN_HOST", "true")]
    assert power_devices.nodes(db) == {"n0"}
    entry = cluster_config.entry(db, "AUTO_EVACUATE")
    assert (entry.value, entry.default, entry.is_set) == ("true", "true", False)

    assert (automatic(lead({})), power_devices.nodes(db)) == ((False, False, False), set())


def test_pace_is_fast_up_to_sixteen_nodes(db, lead):
    def pace():
        config = lead({})
        return config.recovery_pace, config.fence_after_seconds, cluster_config.entry(db, "FENCE_AFTER_SECONDS").value

    for number in range(16):
        node_registry.register(db, NodeIn(name=f"n{number}"), by=FLEET)
    assert pace() == ("fast", 15, "15")

    node_registry.register(db, NodeIn(name="n16"), by=FLEET)
    assert pace() == pace() == ("normal", 300, "300")

    execute(db, "UPDATE nodes SET state = 'deleted' WHERE name = 'n0'")
    assert pace() == ("fast", 15, "15")
    assert changes(db) == [("RECOVERY_PACE", "normal"), ("RECOVERY_PACE", "fast")]

    cluster_config.store(db, "RECOVERY_PACE", "normal", by=FLEET)
    assert pace() == ("normal", 300, "300")


def test_document_without_the_settings_depends_on_no_fleet(lead):
    recorded = lead(DEVICES).to_mapping()

    assert ClusterConfig.from_mapping(recorded).auto_leave_broken_host
    assert not ClusterConfig.from_mapping({}).auto_leave_broken_host
