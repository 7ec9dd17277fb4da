"""`POOLS_CLOSED_TO_TENANTS` on each path that puts a disk into a pool."""

import pytest

from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import Forbidden
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.wait_queue import WaitQueue
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.rigs.pooled_fleet import SIZE, PooledFleet

SETTING = "/admin/config/POOLS_CLOSED_TO_TENANTS"
CLOSED = "is closed to tenants"


@pytest.fixture
def site(db, tmp_path):
    site = PooledFleet(db, tmp_path)
    with site.client:
        yield site


def test_tenant_gets_no_instance_in_a_closed_pool(site):
    site.call("PUT", SETTING, value="default")
    data_disk = {"pool": "bulk", "data_disks": [{"name": "data", "size_gb": 1}]}

    for fields in ({"disk_gb": 1}, {"disk_gb": 0}, data_disk, {"wait_for_capacity_seconds": 60}, {"make_room": True}):
        for path in ("/instances", "/placements/explain"):
            assert CLOSED in site.call("POST", path, 403, **SIZE | fields)["detail"]
    request = InstanceRequest(**SIZE | {"disk_gb": 1})
    for alone in create_batch(site.ctx, [WaitingCreate(NAMESPACE, request, by=FLEET)] * 2):
        with pytest.raises(Forbidden):
            alone()

    namespaces.ensure(site.db, "system")
    assert site.charged(site.create(namespace="system", disk_gb=1)) == (1, 0)
    assert site.charged(site.create(pool="bulk")) == (0, 30)


def test_tenant_cannot_keep_a_node_from_its_fencing_with_an_external_instance(site):
    site.call("PUT", SETTING, value="bulk")
    site.create(disk_gb=1, external=True)
    site.call("PUT", SETTING, value="default")

    for path in ("/instances", "/placements/explain"):
        refusal = site.call("POST", path, 403, **SIZE | {"disk_gb": 1, "external": True})
        assert "an external instance is charged in default" in refusal["detail"]


def test_disk_in_a_closed_pool_can_grow_and_leave_but_none_enters(site):
    uuid = site.create(disk_gb=1, data_disks=[{"name": "old", "size_gb": 1}])
    path = f"/instances/{uuid}"
    site.call("PUT", SETTING, value="default")

    site.call("POST", f"{path}/fork", 403)
    site.call("POST", f"{path}/disks", 403, name="new", size_gb=1)
    site.call("PATCH", f"{path}/disks/old", size_gb=2)
    assert site.charged(uuid) == (3, 0)
    site.call("POST", f"{path}/disks/old/move", pool="bulk")
    assert site.charged(uuid) == (1, 2)
    site.call("POST", f"{path}/disks/old/move", 403, pool="default")


def test_waiting_create_stays_out_of_a_pool_that_was_closed_meanwhile(site):
    request = SIZE | {"pool": "bulk", "disk_gb": 60}
    site.create(**request)
    uuid = site.call("POST", "/instances", 202, **request, wait_for_capacity_seconds=600)["uuid"]
    site.call("PUT", SETTING, value="bulk")
    site.add_node("large", bulk=500)

    WaitQueue(site.ctx).advance()
    assert CLOSED in str(site.call("GET", f"/instances/{uuid}"))

    site.call("PUT", SETTING, value="")
    WaitQueue(site.ctx).advance()
    assert site.charged(uuid) == (0, 60)


def test_no_remedy_names_a_closed_pool(site):
    assert "into pool bulk" in str(site.call("POST", "/placements/explain", **SIZE)["remedies"])
    site.call("PUT", SETTING, value="bulk")
    assert "into pool bulk" not in str(site.call("POST", "/placements/explain", **SIZE)["remedies"])


def test_setting_warns_of_mistakes(site):
    site.call("PUT", SETTING, 400, value="default,,bulk")
    site.call("PUT", SETTING, 400, value=",".join(f"pool-{number}" for number in range(200)))
    misspelled, of_new_disks = site.call("PUT", SETTING, value="default, bluk")["warnings"]

    assert "did you mean" in misspelled
    assert "set NEW_DISKS_POOL" in of_new_disks
