"""Rate limits and ceilings, through the API."""

import pytest

from fleet.api.routers import ceilings as routes
from fleet.ledger.apply import apply
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.rate_limits import RateLimits
from fleet.model.request import InstanceRequest
from fleet.services.access.authentication import Caller
from fleet.services.base import namespace_limits
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.wait_queue import WaitQueue
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup

CEILINGS = "/auth/namespaces/shop/ceilings"
SIZE = {"cpus": 1, "memory_mb": 128, "disk_gb": 1}
WORKER = {"networks": ["lan", "nat"], "user_networks": ["nat"], "features": ["network_limits"]}


@pytest.fixture
def ctx(db):
    made = placement_setup.context(db)
    for namespace in ("system", "shop"):
        namespaces.ensure(db, namespace)
    placement_setup.node(db, made, "n1", cpus=32)
    node_registry.report_worker(db, "n1", WORKER)
    return made


@pytest.fixture
def admin(ctx, monkeypatch):
    monkeypatch.setattr(namespace_limits, "CACHE_SECONDS", 0)
    monkeypatch.setattr(routes, "SETTLE_SECONDS", 0)
    with client_for(ctx) as client:
        yield client


@pytest.fixture
def tenant(ctx):
    with client_for(ctx, lambda: Caller(namespace="shop", key="test")) as client:
        yield client


def create(client, **fields):
    response = client.post("/instances", json=SIZE | fields)
    assert response.status_code == 201, response.text
    return response.headers["Location"]


def limits_at(client, path):
    return RateLimits.of(client.get(path).json())


def test_ceiling_holds_in_every_process_once_it_is_answered(db, tenant):
    with client_for(placement_setup.process(db)) as elsewhere:
        earlier = create(tenant)
        elsewhere.patch(CEILINGS, json={"disk_iops": 100, "disk_rate_mb": 10})

        assert limits_at(tenant, create(tenant, disk_rate_mb=5)) == (100, 5, 0)
        assert limits_at(tenant, earlier) == (0, 0, 0)


def test_tenant_can_neither_raise_nor_escape_a_ceiling(ctx, db, admin, tenant):
    admin.patch(CEILINGS, json={"disk_iops": 100})
    admin.patch(CEILINGS, json={"network_rate_mb": 10})
    path = create(tenant, disk_rate_mb=7)
    fleet_setup.execute(db, "UPDATE instances SET state = 'running'")

    for iops in (0, 101):
        assert "ceiling of 100" in tenant.post("/instances", json=SIZE | {"disk_iops": iops}).json()["detail"]
        assert tenant.patch(path, json={"disk_iops": iops}).status_code == 403
        assert tenant.patch(CEILINGS, json={"disk_iops": iops}).status_code == 403
        assert admin.patch(path, json={"disk_iops": iops}).json()["disk_iops"] == iops
        fork = tenant.post(f"{path}/fork", json={"name": f"fork-{iops}"})
        assert limits_at(tenant, fork.headers["Location"]) == (100, 7, 10)
    for created in create_batch(ctx, [WaitingCreate("shop", InstanceRequest(**SIZE), by=FLEET)] * 2):
        assert RateLimits.of(instances.get(db, created.uuid).request) == (100, 0, 10)
    assert limits_at(tenant, CEILINGS) == (100, 0, 10)
    assert tenant.get("/auth/namespaces/system/ceilings").status_code == 404
    assert limits_at(tenant, create(tenant, external=True)) == (0, 0, 0)


def test_rate_on_a_user_network_is_refused_on_every_way(db, admin, tenant):
    node_registry.report_worker(db, "n1", WORKER | {"networks": ["nat", "lan"]})
    path = create(tenant)
    fleet_setup.execute(db, "UPDATE instances SET state = 'running'")
    assert "limited: nat" in admin.patch(CEILINGS, json={"network_rate_mb": 10}).json()["warnings"][0]

    for response in (
        tenant.post("/instances", json=SIZE),
        tenant.post("/instances", json=SIZE | {"networks": ["lan", "nat"]}),
        tenant.post(f"{path}/fork"),
        admin.patch(path, json={"network_rate_mb": 5}),
    ):
        assert response.json()["code"] == "invalid_request"
        assert "nat is a `user` network" in response.json()["detail"]
    assert limits_at(tenant, path) == (0, 0, 0)
    create(tenant, networks=["lan"])


@pytest.mark.parametrize(("present", "default", "rate"), [("nat", "lan", 0), ("lan", "nat", 5)])
def test_rate_depends_on_the_guests_network_after_the_default_has_changed(db, admin, present, default, rate):
    path = create(admin)
    reported = InstanceChange(uuid=admin.get(path).json()["uuid"], guest={"networks": [present]})
    apply(db, [Plan(changes=(reported,))])
    node_registry.report_worker(db, "n1", WORKER | {"networks": [default, present]})

    admin.patch(path, json={"network_rate_mb": 5})

    assert limits_at(admin, path).network_rate_mb == rate


def test_unprivileged_libvirt_gets_no_network_limit(db, admin):
    node_registry.report_worker(db, "n1", WORKER | {"features": []})

    assert admin.patch(create(admin), json={"network_rate_mb": 5}).json()["feature"] == "network_limits"
    assert admin.post("/instances", json=SIZE | {"network_rate_mb": 5}).json()["stage"] == "features"


def test_waiting_instance_takes_a_limit(db, admin):
    create(admin, cpus=32)
    waiting = admin.post("/instances", json=SIZE | {"wait_for_capacity_seconds": 60})
    assert waiting.status_code == 202

    assert admin.patch(waiting.headers["Location"], json={"disk_iops": 5}).json()["changed"] == ["disk_iops"]


def test_waiting_create_gets_the_ceilings_that_were_set_meanwhile(ctx, db, admin, tenant):
    create(admin, cpus=32)
    waiting = tenant.post(
        "/instances", json=SIZE | {"wait_for_capacity_seconds": 60, "disk_iops": 500, "disk_rate_mb": 5}
    )
    queue = WaitQueue(ctx)
    queue.advance()
    admin.patch(CEILINGS, json={"disk_iops": 100, "disk_rate_mb": 10, "network_rate_mb": 20})
    placement_setup.node(db, ctx, "n2")
    node_registry.report_worker(db, "n2", WORKER)

    queue.advance()

    path = waiting.headers["Location"]
    assert tenant.get(path).json()["state"] == "creating"
    assert limits_at(tenant, path) == (100, 5, 20)
