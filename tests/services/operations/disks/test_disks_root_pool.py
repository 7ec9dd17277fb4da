"""A root disk outside `default`, from the routes to simulated nodes. `tests/overlap` has its evacuations."""

from unittest.mock import patch

import pytest

from fleet.agent.node.domain_reports import Comparison
from fleet.ledger.apply import apply
from fleet.ledger.capacity import disk_charges, guest_sizes
from fleet.ledger.checks.verify import verify
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import instances
from fleet.ledger.records.history import decisions
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.instances.sizes import GuestSizes
from fleet.model.request import InstanceRequest, Reason
from fleet.services.operations.creation import wait_queue
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.scheduling import reschedule
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.rigs.pooled_fleet import SIZE, PooledFleet

CLAIMS = f"/auth/namespaces/{NAMESPACE}/claims"
SETTING = "/admin/config/NEW_DISKS_POOL"


@pytest.fixture
def site(db, tmp_path):
    site = PooledFleet(db, tmp_path)
    with site.client:
        yield site


def test_root_disk_is_charged_in_its_pool_all_its_life(site):
    uuid = site.create(pool="bulk", data_disks=[{"name": "logs", "size_gb": 2}])
    path = f"/instances/{uuid}"
    assert site.charged(uuid) == (2, 30)
    assert decisions.recent_creates(site.db, since_us=0, limit=1)[0].size["disk_gb"] == 2

    site.call("POST", f"{path}/disks", name="data", size_gb=5, pool="bulk")
    assert site.charged(uuid) == (2, 35)
    site.call("POST", f"{path}/resize", disk_gb=40)
    assert site.charged(uuid) == (2, 45)
    assert site.charged(site.call("POST", f"{path}/fork")["uuid"]) == (2, 45)

    site.add_node("large", bulk=500)
    site.call("POST", f"{path}/resize", disk_gb=200)
    assert site.charged(uuid) == (2, 205)
    site.call("DELETE", f"{path}/disks/data")
    assert site.charged(uuid) == (2, 200)
    shown = site.call("GET", path)
    assert (shown["node"], shown["pool"], shown["disk_gb"]) == ("large", "bulk", 200)


def test_setting_applies_only_to_new_disks_that_name_no_pool(site):
    old = site.create(disk_gb=1)
    assert "did you mean" in site.call("PUT", SETTING, 400, value="bluk")["detail"]
    site.call("PUT", SETTING, value="bulk")
    named = site.create(disk_gb=1, pool="default", data_disks=[{"name": "data", "size_gb": 2}])
    site.create(disk_gb=1, external=True)
    site.create(disk_gb=0)

    assert site.charged(named) == (1, 2)
    assert site.charged(site.call("POST", f"/instances/{old}/fork")["uuid"]) == (1, 0)
    site.call("POST", f"/instances/{old}/disks", name="data", size_gb=3)
    assert site.charged(old) == (1, 3)
    assert site.call("GET", "/placements/capacity?cpus=1&memory_mb=64&disk_gb=40")["fits"] == 2
    batch = create_batch(site.ctx, [WaitingCreate(NAMESPACE, InstanceRequest(**SIZE), by=FLEET)] * 2)
    assert [site.charged(created.uuid) for created in batch] == [(0, 30)] * 2


def test_hard_claim_needs_a_limit_on_the_pool(site):
    site.call("PUT", "/admin/config/CLAIM_ENFORCEMENT", value="hard")
    claim = site.call("POST", CLAIMS, limit_cpus=4, limit_memory_mb=1024, limit_disk_gb=5, expires_in_seconds=600)
    (warning,) = site.call("PUT", SETTING, value="bulk")["warnings"]
    assert claim["uuid"] in warning
    assert "--resource pool/bulk=" in site.call("POST", "/instances", 403, **SIZE)["detail"]
    assert site.call("POST", "/placements/explain", **SIZE)["charged_to"]["refuses"]["code"] == "claim_exceeded"
    site.create(disk_gb=1, pool="default", data_disks=[{"name": "data", "size_gb": 2}])
    refusal = site.call("POST", "/placements/explain", **SIZE)
    assert "a root disk there needs a limit" in refusal["charged_to"]["refuses"]["detail"]
    advice = [remedy["advice"] for remedy in refusal["remedies"]]
    assert "Give the namespace's claim a limit of 32 GiB of disk in pool bulk (2 in use)." in advice

    site.call("PUT", f"{CLAIMS}/{claim['uuid']}", limit_resources={"pool/bulk": 32})
    assert site.call("PUT", SETTING, value="bulk")["warnings"] == []
    site.call("POST", f"/instances/{site.create()}/resize", 403, disk_gb=31)


def test_setting_warns_that_auto_spawn_orders_no_node(site):
    assert site.call("PUT", "/admin/config/AUTO_SPAWN", value=True)["warnings"] == []
    (warning,) = site.call("PUT", SETTING, value="bulk")["warnings"]
    assert "AUTO_SPAWN orders no node" in warning
    assert site.call("PUT", "/admin/config/AUTO_SPAWN", value=False)["warnings"] == []
    assert site.call("PUT", "/admin/config/AUTO_SPAWN", value=True)["warnings"] == [warning]


def test_refusals_say_why_and_change_nothing(site):
    site.add_node("large")
    for fields, words in (
        ({"pool": "bluk"}, "did you mean"),
        ({"pool": "../bulk"}, "not a pool's name"),
        ({"pool": "bulk", "disk_gb": 0}, "needs a root disk"),
        ({"pool": "bulk", "external": True}, "cannot be combined with pool"),
        ({"pool": "bulk", "placement": {"node": "large"}}, "lacks"),
        ({"pool": "fast"}, "offline"),
        ({"pool": "bulk", "disk_gb": 101}, "bulk"),
    ):
        assert words in site.client.post("/instances", json=SIZE | fields).json()["detail"]
    assert site.call("GET", "/instances")["items"] == []

    for fields, change in (
        ({"pool": "bulk", "disk_gb": 101}, {"field": "disk_gb", "from": 101, "to": 100}),
        ({}, {"field": "pool", "from": "default", "to": "bulk"}),
    ):
        remedies = site.call("POST", "/placements/explain", **SIZE | fields)["remedies"]
        assert [change] in [remedy["change"] for remedy in remedies]


def test_ledger_follows_the_pool_and_the_size_of_the_domain(site):
    uuid = site.create(pool="bulk")
    comparison = Comparison(site.worker.control, site.worker.hypervisor_of, list)
    apply(site.db, [disk_charges.plan_for(site.db, instances.get(site.db, uuid), (), (), pool="default")])
    assert "pool" not in instances.get(site.db, uuid).request
    comparison.compare([site.small_id])
    assert site.charged(uuid) == (0, 30)

    site.drivers["small"].grow_disk(uuid, "root", 50)
    comparison.compare([site.small_id])
    assert site.charged(uuid) == (0, 50)

    apply(site.db, [Plan(changes=(InstanceChange(uuid=uuid, pool="default"),))])
    assert len(verify(site.db).differences) == 2


def test_move_that_was_planned_for_a_smaller_root_disk_is_outdated(site):
    uuid = site.create(pool="bulk")
    site.add_node("large", bulk=500)
    current, request = reschedule.move_request(site.ctx, uuid, Reason.MIGRATE)
    grown = current.instance.size._replace(disk_gb=50)
    assert guest_sizes.record(site.db, current.instance, GuestSizes(grown, grown))

    outcome = reschedule.place_again(
        site.ctx, current, request, current.charge.amounts, lambda on: reschedule.move_plan(current, Reason.MIGRATE, on)
    )

    assert isinstance(outcome, Outdated)


def test_claim_without_a_limit_costs_one_admission_for_all_waiting_creates(site):
    site.create(pool="bulk", disk_gb=100)
    site.call("PUT", "/admin/config/CLAIM_ENFORCEMENT", value="hard")
    site.call("POST", CLAIMS, limit_cpus=4, limit_memory_mb=1024, limit_disk_gb=5, expires_in_seconds=600)
    for disk_gb in (31, 32, 33):
        site.call("POST", "/instances", 202, **SIZE | {"disk_gb": disk_gb}, pool="bulk", wait_for_capacity_seconds=60)
    site.add_node("large", bulk=500)

    with patch.object(wait_queue, "place", wraps=wait_queue.place) as place:
        wait_queue.WaitQueue(site.ctx).advance()

    assert place.call_count == 1
