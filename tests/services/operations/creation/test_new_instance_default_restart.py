"""Which creates get the cluster's DEFAULT_RESTART."""

import pytest

from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.rigs.pooled_fleet import PooledFleet

SETTING = "/admin/config/DEFAULT_RESTART"
SMALL = {"namespace": NAMESPACE, "cpus": 1, "memory_mb": 64}


@pytest.fixture
def site(db, tmp_path):
    site = PooledFleet(db, tmp_path)
    with site.client:
        site.call("DELETE", SETTING)  # the default
        yield site


def policy(site, uuid):
    return instances.get(site.db, uuid).restart


@pytest.mark.parametrize(
    ("fields", "expected"), [({}, "on-failure"), ({"restart": "no"}, "no"), ({"external": True}, "no")]
)
def test_create_alone_and_in_a_batch(site, fields, expected):
    alone = site.call("POST", "/instances", **SMALL, **fields)["uuid"]
    waiting = WaitingCreate(NAMESPACE, InstanceRequest.model_validate(SMALL | fields), None, by=FLEET)
    results = create_batch(site.ctx, [waiting, waiting])
    batched = [(result() if callable(result) else result).uuid for result in results]

    assert {policy(site, uuid) for uuid in (alone, *batched)} == {expected}


@pytest.mark.parametrize(("fields", "expected"), [({}, "on-failure"), ({"restart": "no"}, "no")])
def test_members_of_a_group(site, fields, expected):
    site.call("POST", "/instances/batch", count=2, instance={"name": "web", **SMALL, **fields})

    assert [member["restart"] for member in site.call("GET", "/instances")["items"]] == [expected] * 2


def test_create_through_the_api_of_shaken_fist(site):
    made = site.call("POST", "/sf/instances", name="web", namespace=NAMESPACE, cpus=1, memory=64, disk=[{"size": 1}])

    assert policy(site, made["uuid"]) == "on-failure"


def test_fork_keeps_the_policy_of_its_source(site):
    source = site.create(disk_gb=1, restart="no")

    assert policy(site, site.call("POST", f"/instances/{source}/fork")["uuid"]) == "no"


def test_repeated_create_gets_its_first_instance_after_the_setting_has_changed(site):
    def create():
        return site.client.post("/instances", json=SMALL, headers={"Idempotency-Key": "once"}).json()["uuid"]

    first = create()
    site.call("PUT", SETTING, value=False)  # as YAML reads `no`

    assert create() == first
    assert policy(site, first) == "on-failure"
    assert policy(site, site.create(disk_gb=1)) == "no"
