"""Only the admin lifts the admin's protection."""

from dataclasses import replace

import pytest

from fleet.ledger import updates
from fleet.model.instances.protection import Protector
from fleet.services.operations.engine.definition import record_of
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import stop, taken
from tests.support.rigs.tenant import Tenant

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


@pytest.fixture
def shop(site):
    return Tenant(site)


def protect(client, uuid, protected=True, **more):
    return client.patch(f"/instances/{uuid}", json={"protected": protected, **more})


def test_tenant_lifts_its_own_protection_but_neither_lifts_nor_takes_the_admins(site, shop):
    uuid = shop.guest(data_disks=[{"name": "data", "size_gb": 1}])
    snapshot = taken(site, uuid)
    stop(site, uuid)
    assert protect(shop.api, uuid).json()["protected_by"] == "owner"
    assert protect(shop.api, uuid, False).json()["protected_by"] is None
    protect(shop.api, uuid)

    assert protect(shop.admin, uuid).json()["changed"] == ["protected_by"]
    again = protect(shop.api, uuid).json()
    assert (again["changed"], again["protected_by"]) == ([], "admin")
    for more in ({}, {"dry_run": True}, {"force": True}, {"name": "other"}):
        assert protect(shop.api, uuid, False, **more).status_code == 403
    refusals = [
        shop.api.delete(f"/instances/{uuid}"),
        shop.api.delete(f"/instances/{uuid}/disks/data"),
        shop.api.post(f"/instances/{uuid}/restore", json={"snapshot": snapshot.uuid}),
    ]
    assert [refusal.json()["code"] for refusal in refusals] == 3 * ["instance_protected"]
    assert "after the admin's `fleet instance update" in refusals[0].json()["detail"]
    assert shop.api.delete(f"/sf/instances/{uuid}").is_client_error
    assert (shop.show(uuid)["name"], shop.show(uuid)["state"]) == ("web", "stopped")

    assert protect(shop.admin, uuid, False).json()["protected_by"] is None


@pytest.mark.parametrize("holder", ["admin", "owner"])
def test_recreated_guest_has_the_holder_of_its_snapshot(site, shop, holder):
    uuid = shop.guest()
    protect(shop.admin if holder == "admin" else shop.api, uuid)
    snapshot = taken(site, uuid)
    protect(shop.admin, uuid, False)
    shop.delete(uuid)

    assert shop.show(shop.recreate(snapshot.uuid)["uuid"])["protected_by"] == holder


@pytest.mark.parametrize(
    ("in_ledger", "in_domain", "holder"),
    [(None, "admin", "admin"), (None, "owner", "owner"), (None, None, "admin"), ("owner", "admin", "admin")],
)
def test_restored_ledger_takes_the_holder_from_the_domain(site, shop, in_ledger, in_domain, holder):
    uuid = shop.guest()
    record = replace(record_of(site.instance(uuid)), protected=True, protected_by=in_domain and Protector(in_domain))
    execute(
        site.db, "UPDATE instances SET protected = :is_set, protected_by = :by", is_set=bool(in_ledger), by=in_ledger
    )

    assert updates.take_record(site.db, uuid, record)

    assert shop.show(uuid)["protected_by"] == holder
