"""Which nodes can take a guest."""

from dataclasses import replace

import pytest

from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.nodes.node import NodeAbilities
from fleet.placement.moves.receivers import Way, receivers, surviving_pools

REAL = NodeAbilities(
    node_id=1,
    name="real",
    is_simulated=False,
    has_worker=True,
    storage="nfs",
    endpoint=MigrationEndpoint(uri="real"),
)
SIMULATED = replace(REAL, node_id=2, name="simulated", is_simulated=True, has_worker=False, storage="")
FOREIGN = replace(SIMULATED, node_id=3, name="foreign", is_simulated=False, endpoint=None)
NODES = [
    REAL,
    SIMULATED,
    FOREIGN,
    replace(REAL, node_id=4, name="shared"),
    replace(REAL, node_id=5, name="local", storage=""),
    replace(REAL, node_id=6, name="no-certificate", endpoint=None),
    replace(SIMULATED, node_id=8, name="simulated-2"),
    replace(FOREIGN, node_id=9, name="foreign-2"),
]


@pytest.mark.parametrize(
    ("source", "way", "expected"),
    [
        (REAL, Way.MIGRATE, ["local", "shared"]),
        (REAL, Way.REBUILD, ["local", "no-certificate", "shared"]),
        (REAL, Way.RESTART, ["no-certificate", "shared"]),
        (SIMULATED, Way.MIGRATE, ["simulated-2"]),
        (SIMULATED, Way.REBUILD, ["simulated-2"]),
        (SIMULATED, Way.RESTART, []),
        (FOREIGN, Way.MIGRATE, []),
        (FOREIGN, Way.PLACE, ["foreign-2"]),
    ],
)
def test_receivers(source, way, expected):
    assert receivers(source, NODES, way) == expected


def test_disk_survives_only_if_another_node_sees_it():
    assert surviving_pools(REAL, NODES, ["default", "bulk"]) == {"default"}
    assert not surviving_pools(REAL, [REAL, SIMULATED], ["default"])
    assert not surviving_pools(SIMULATED, NODES, ["default"])
