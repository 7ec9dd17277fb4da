"""The checks of settings and node networks. The tests of each other feature cover its own check."""

import pytest

from fleet.ledger.checks.rollback import blockers
from fleet.model.cluster_config import ClusterConfig
from fleet.services.runtime import cluster_config
from tests.support import network_setup, placement_setup


@pytest.mark.parametrize(
    ("key", "value"), [("DISK_BUSY_MS_MAX", "0"), ("MIGRATION_THROTTLE_SECONDS", "60"), ("RECOVERY_PACE", "fast")]
)
def test_setting_is_in_the_way_unless_it_has_its_default(db, key, value):
    cluster_config.put(db, key, value, by="test")
    assert [blocker.name for blocker in blockers(db, "r0022")] == [key]

    cluster_config.put(db, key, str(getattr(ClusterConfig(), key.lower())), by="test")
    assert blockers(db, "r0022") == []


def test_node_may_have_16_networks(db):
    ctx = placement_setup.context(db)
    for count in (16, 17):
        network_setup.host(ctx, f"with-{count}", *(f"net-{number}" for number in range(count)))

    assert [blocker.name for blocker in blockers(db, "r0022")] == ["with-17"]
