"""Guests whose root disk is in `bulk`, on hosts that share only some of their pools."""

import pytest

from fleet.ledger.checks.verify import verify
from fleet.ledger.records import instances
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.request import InstanceRequest
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.new_instance import with_image
from fleet.services.tasks import loss_report
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle, settle_and_check


@pytest.fixture
def world():
    with simulated_world() as world:
        yield world


def do(world, lines):
    for line in lines.split(";"):
        take(world, line)


def create(world, default="", bulk="nfs"):
    do(world, f"node n1 2 {default}; pool n1 {bulk}; create_in_pool a; run n1 a.create")


def instance(world):
    return instances.get(world.db, world.uuids["a"])


@pytest.mark.parametrize("default", ["", "nfs"])
def test_guest_restarts_on_a_node_that_shares_only_its_pool(world, default):
    create(world, default)
    do(world, f"node n2 2; pool n2 nfs; node n3 2 {default}")
    losses = loss_report.report(world.ctx, "node", 3)["items"]
    assert [(one["to"], one["lost_disks"]) for loss in losses for one in loss["instances"]] == [("n2", [])]
    assert "n1" not in Forecaster(world.ctx, {"n1": FenceDevice("n1", {})}).find()

    do(world, "power_off n1; wait 120; evacuate n1; lead; wait 20; lead; run n2 a.evacuate")

    assert (instance(world).node, instance(world).state) == ("n2", "running")
    settle_and_check(world)


def test_survive_keeps_room_for_a_root_disk_in_a_local_pool(world):
    create(world, bulk="")
    do(world, "resize a disk_gb=6; run n1 a.resize; node n2 2; pool n2")
    cluster_config.store(world.db, "SURVIVE", "node", by=FLEET)
    world.ctx.configuration.forget()
    world.ctx.views.refresh()
    request = InstanceRequest(cpus=1, memory_mb=512, disk_gb=3, pool="bulk")

    assert create_instance(world.ctx, instance(world).namespace, request, by=FLEET).code == "out_of_capacity"
    assert create_instance(
        world.ctx, instance(world).namespace, request.model_copy(update={"disk_gb": 2}), by=FLEET
    ).uuid


def test_failed_evacuation_leaves_a_shared_home(world):
    create(world, default="nfs")
    do(world, "node n2 2 nfs; pool n2 nfs; power_off n1; wait 120; evacuate n1; lead; wait 20; lead")

    do(world, "run n2 a.evacuate hypervisor.create; disturb n2 a.evacuate refusal; run n2 a.evacuate")

    assert "QEMU did not start" in world.operations("failed")[0]["error"]
    assert world.uuids["a"] in world.nodes["n1"].host.folders


def test_create_from_a_snapshot_takes_its_pools_unless_they_were_default(world):
    create(world)
    do(world, "add_disk a logs; run n1 a.add_disk; snapshot a")
    settle(world)
    ((uuid,),) = world.db.rows("SELECT uuid FROM disk_snapshots")
    cluster_config.store(world.db, "NEW_DISKS_POOL", "fast", by=FLEET)
    world.ctx.configuration.forget()

    def pools(**fields):
        request = InstanceRequest(cpus=1, memory_mb=512, snapshot=uuid, **fields)
        completed, _ = with_image(world.ctx, instance(world).namespace, request)
        return [disk.pool for disk in completed.disks]

    assert pools() == ["bulk", "fast"]
    assert pools(pool="default", data_disks=[{"name": "logs", "pool": "default"}]) == ["default", "default"]


def test_rebuilt_ledger_takes_the_pool_from_the_domain(world):
    do(world, "node n1 2; pool n1; back_up; create_in_pool a; run n1 a.create; restore_ledger")
    assert instance(world) is None

    do(world, "rebuild_ledger")

    assert (instance(world).pool, instance(world).disk_gb) == ("bulk", 3)
    assert not verify(world.db).differences
