"""What data disks and storage pools do to the counters."""

from dataclasses import asdict, replace

import pytest

from fleet.ledger.capacity import charges, disk_charges, guest_sizes
from fleet.ledger.checks.verify import Difference, verify
from fleet.ledger.nodes import samples, supplies
from fleet.ledger.nodes.offered_pools import REMOVED
from fleet.ledger.plan import Guards, Plan, ReserveCharge
from fleet.ledger.records import instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, Stage
from fleet.model.disks import Disk
from fleet.model.hardware.hardware import Assignment, CellOffer, DeviceGroup, HardwareOffer, PciDevice
from fleet.model.instances.sizes import GuestSizes
from fleet.model.nodes.sample import SampleIn
from fleet.model.request import InstanceRequest
from fleet.model.storage.storage_pools import PoolSample
from tests.support.ledger import fleet_setup

LOCAL = PoolSample(total_gb=130, free_gb=120, foreign_gb=10, reservation_gb=20)
SHARED = replace(LOCAL, storage="nfs-2")
UNMOUNTED = PoolSample(storage="nfs-2", offline="it is not mounted")
GUARDS = Guards(sample_age_max_seconds=3600)
NIC = DeviceGroup("nic", (PciDevice("0000:03:00.1", "8086:154c"),))
HARDWARE = HardwareOffer(cells=(CellOffer(number=0, memory_mb=4000, cores=((1, 5), (2, 6), (3, 7)), groups=(NIC,)),))


def publish(db, name, bulk, hardware=None):
    metrics = fleet_setup.figures(cpus=8, disk_gb=50)
    if bulk:
        metrics["storage_pools"] = {"bulk": asdict(bulk)}
    samples.publish(db, [SampleIn(name, metrics, hardware=hardware)], cluster_config.load(db))


def node(db, name="n1", bulk=LOCAL, hardware=None):
    namespaces.ensure(db, fleet_setup.NAMESPACE)
    node_id = fleet_setup.register(db, name)
    publish(db, name, bulk, hardware)
    return node_id


def create_plan(node_id, *disks, **body):
    request = InstanceRequest(cpus=3, memory_mb=64, disk_gb=5, data_disks=[asdict(disk) for disk in disks], **body)
    wanted = replace(fleet_setup.ask(node_id, resources=request.resource_needs), amounts=request.amounts())
    plan = fleet_setup.plan_of(wanted)
    return replace(plan, instance=replace(plan.instance, request=request))


def created(db, node_id, *disks, **body):
    plan = create_plan(node_id, *disks, **body)
    assert isinstance(fleet_setup.applied(db, plan), Admitted)
    return instances.get(db, plan.instance.uuid)


def reserve(db, instance, node_id):
    request = InstanceRequest(**instance.request)
    charge = ReserveCharge(
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=node_id,
        amounts=request.amounts(),
        held=request.amounts(),
        resources=request.resource_needs,
    )
    return fleet_setup.applied(db, Plan(charge=charge, guards=GUARDS))


def change(db, instance, *disks, unconfirmed=()):
    return fleet_setup.applied(db, replace(disk_charges.plan_for(db, instance, disks, unconfirmed), guards=GUARDS))


def bulk_of(db, node_id):
    own = supplies.of_nodes(db, [node_id]).get(node_id, ())
    return next(((supply.used, supply.total) for supply in own if supply.name == "pool/bulk"), None)


def default_gb(db, node_id):
    return fleet_setup.row(db, node_id)["used_disk_gb"]


def test_each_disk_counts_in_its_own_pool(db):
    node_id = node(db)

    instance = created(db, node_id, Disk("a", 7), Disk("b", 60, "bulk"), Disk("c", 40, "bulk"))

    assert instance.disk_gb == 5
    assert default_gb(db, node_id) == 12
    assert bulk_of(db, node_id) == (100, 100)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize(("in_default", "in_bulk", "stage"), [(46, 100, Stage.NODE), (45, 101, Stage.RESOURCES)])
def test_disks_are_admitted_together_or_not_at_all(db, in_default, in_bulk, stage):
    node_id = node(db)

    refusal = fleet_setup.applied(db, create_plan(node_id, Disk("a", in_default), Disk("b", in_bulk, "bulk")))

    assert refusal.failing_stage is stage
    assert default_gb(db, node_id) == 0
    assert bulk_of(db, node_id) == (0, 100)


def test_full_shared_pool_allows_a_move_unless_it_is_offline_there(db):
    instance = created(db, node(db, "n1", SHARED), Disk("a", 100, "bulk"))
    destination = node(db, "n2", UNMOUNTED)
    assert reserve(db, instance, destination).failing_stage is Stage.RESOURCES

    publish(db, "n2", SHARED)

    assert isinstance(reserve(db, instance, destination), Admitted)
    assert bulk_of(db, destination) == (100, 100)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("pool", [LOCAL, SHARED])
def test_removed_pool_stays_offline_until_its_last_disk_has_gone(db, pool):
    node_id = node(db, bulk=pool)
    instance = created(db, node_id, Disk("a", 10, "bulk"))

    publish(db, "n1", None)
    publish(db, "n1", None)

    assert bulk_of(db, node_id) == (10, 0)
    fleet_setup.delete(db, instance.uuid)
    publish(db, "n1", None)
    assert bulk_of(db, node_id) is None
    (event,) = fleet_setup.events_of(db, "storage pool offline")
    assert REMOVED in event["payload"]


def test_holdings_follow_a_pool_that_becomes_shared_and_local_again(db):
    first = node(db, "n1")
    second = node(db, "n2", SHARED)
    created(db, first, Disk("a", 10, "bulk"))
    created(db, second, Disk("a", 20, "bulk"))

    publish(db, "n1", SHARED)
    assert bulk_of(db, first) == bulk_of(db, second) == (30, 100)
    fleet_setup.assert_exact(db)

    publish(db, "n1", LOCAL)
    assert (bulk_of(db, first), bulk_of(db, second)) == ((10, 100), (20, 100))
    fleet_setup.assert_exact(db)


def test_limit_follows_the_ratio_and_outlasts_a_missing_figure(db):
    node_id = node(db)

    cluster_config.store(db, "DISK_OVERCOMMIT_RATIO", "1.5", by=FLEET)
    samples.recompute_limits(db, "disk_gb", cluster_config.load)
    publish(db, "n1", replace(LOCAL, foreign_gb=None))

    assert bulk_of(db, node_id) == (0, 150)


def test_list_and_charge_change_together_and_the_hardware_stays(db):
    node_id = node(db, hardware=HARDWARE)
    before = created(db, node_id, dedicated=True, custom_resources={"nic": 1})
    (charge,) = charges.of_instance(db, before.uuid)
    disks = (Disk("a", 7, snapshot=False), Disk("b", 60, "bulk"))

    change(db, before, *disks, unconfirmed=["b"])

    after = instances.get(db, before.uuid)
    assert (after.data_disks, after.unconfirmed_disks) == (disks, ("b",))
    assert after.revision > before.revision
    assert (default_gb(db, node_id), bulk_of(db, node_id)) == (12, (60, 100))
    assert Assignment.of(charges.of_instance(db, before.uuid)[0].holdings) == Assignment.of(charge.holdings)
    fleet_setup.assert_exact(db)

    change(db, after)
    assert instances.get(db, before.uuid).request == before.request
    assert charges.of_instance(db, before.uuid)[0].holdings == charge.holdings
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("pool", ["default", "bulk"])
def test_verification_compares_the_list_with_the_charge(db, pool):
    instance = created(db, node(db), Disk("a", 7), Disk("b", 12, "bulk"))
    longer = InstanceChange(uuid=instance.uuid, data_disks=(*instance.data_disks, Disk("c", 1, pool)))

    fleet_setup.applied(db, Plan(changes=(longer,)))

    assert verify(db).differences == (Difference(f"charge {instance.uuid}", f"GiB in pool {pool}", 12, 13),)


@pytest.mark.parametrize("pool", ["default", "bulk"])
@pytest.mark.parametrize("size_gb", [10, 20])
def test_second_change_of_the_same_list_writes_nothing(db, pool, size_gb):
    instance = created(db, node(db))
    fleet_setup.tick(db)
    late = disk_charges.plan_for(db, instance, [Disk("b", size_gb, pool)], ["b"])
    change(db, instance, Disk("a", 10, pool))

    assert not isinstance(fleet_setup.applied(db, late), Admitted)
    assert instances.get(db, instance.uuid).data_disks == (Disk("a", 10, pool),)
    fleet_setup.assert_exact(db)


def test_guest_with_locked_memory_keeps_its_pools_when_it_grows(db):
    node_id = node(db, hardware=HARDWARE)
    instance = created(db, node_id, Disk("a", 7), Disk("b", 60, "bulk"), custom_resources={"nic": 1})
    size = instance.size._replace(memory_mb=128, disk_gb=6)

    assert guest_sizes.record(db, instance, GuestSizes(size, size))

    assert (default_gb(db, node_id), bulk_of(db, node_id)) == (13, (60, 100))
    fleet_setup.assert_exact(db)
