"""Which devices a resize takes from a guest. The results are read from the simulated domain."""

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.errors import InstanceProtected
from fleet.model.request import Reason
from fleet.services.explaining.explain import explain_again
from fleet.services.operations.changes.resize_requests import resize_instance
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle

OLDER = "0000:01:00.0"
NEWER = "0000:00:00.0"


@pytest.fixture
def world():
    """Guest `a` is stopped, and has got the device with the lower address last."""
    with simulated_world() as world:
        for line in ("node n1 4 nfs", "equip n1", "create_with b device", "create_with a device", "delete b"):
            take(world, line)
        for line in ("power a stop", "refit a nvme=2"):
            take(world, line)
            settle(world)
        yield world


def test_resize_gives_up_the_newest_device_and_names_it(world):
    uuid = world.uuids["a"]
    dry_run = explain_again(world.ctx, uuid, Reason.RESIZE, resources={"nvme": 1})
    hidden = explain_again(world.ctx, uuid, Reason.RESIZE, resources={"nvme": 1}, names_nodes=False)

    answer = resize_instance(world.ctx, uuid, {}, resources={"nvme": 1}, by=FLEET)
    settle(world)

    assert world.nodes["n1"].host.guests[uuid].spec.hardware.addresses == [OLDER]
    assert answer.warnings == dry_run.warnings
    assert f"gives up nvme {NEWER};" in answer.warnings[0]
    assert "gives up 1 of its nvme devices" in hidden.warnings[0]


def test_protected_instance_keeps_its_devices(world):
    for line in ("update a protect", "node n2 4 nfs", "equip n2"):
        take(world, line)

    for line in ("refit a nvme=1", "refit a nvme=0", "migrate a"):
        with pytest.raises(InstanceProtected):
            take(world, line)

    assert resize_instance(world.ctx, world.uuids["a"], {}, huge_pages_mb=2, by=FLEET).warnings == ()
