"""Snapshot policies and the coverage in the web console: in Chromium, by keyboard at 390 px."""

from contextlib import closing

import pytest

from fleet.ledger.db.database import Database
from tests.servers import wait_until
from tests.support.api.served import served_on
from tests.support.ledger.fleet_setup import execute

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def served(request, tmp_path_factory):
    with served_on(request, tmp_path_factory.mktemp("served"), workers=1) as running:
        running.node("n1")
        running.node("n2")
        yield running


def test_policy_covers_all_guests_but_the_one_that_is_left_out(served, admin, page):
    for name in ("db", "scratch"):
        admin.post("/instances", {"name": name, "cpus": 1, "memory_mb": 64, "disk_gb": 1}).raise_for_status()
    with closing(Database(served.database_url)) as db:
        execute(db, "UPDATE instances SET state = 'stopped'")  # the node has no worker
    page.sign_in("system", served.admin_key)
    page.visit("instances/scratch")
    page.activate("Update")
    page.toggle("Leave out of the snapshot policy")
    page.sees("changes its use of the snapshot policy")
    page.activate("Update")
    page.sees("left out of the policy")

    page.visit("coverage")
    page.sees("no policy or schedule")
    page.activate("Set policy")
    page.fill("Window", "01:00-05:00")
    page.fill("Time zone", "Europe/Berlin")
    page.activate("Save")
    page.sees("the cluster's policy")

    assert page.texts("[data-label=Guest] a") == ["scratch", "db"]
    assert admin.get("/snapshot-policy").json()["window"] == "01:00-05:00"
    assert page.fits()

    page.activate("Remove")
    page.activate("Remove")
    page.sees("No policy.")


def test_guests_are_counted_and_in_natural_order(served, admin, page):
    admin.post("/auth/namespaces", {"name": "shop"}).raise_for_status()
    names = [f"web-{number}" for number in range(1, 31)]
    uuids = {}
    for name in names:
        request = {"namespace": "shop", "name": name, "cpus": 1, "memory_mb": 64, "disk_gb": 1}
        uuids[name] = admin.post("/instances", request).raise_for_status().json()["uuid"]
    with closing(Database(served.database_url)) as db:
        execute(db, "UPDATE instances SET state = 'stopped'")  # the node has no worker
    admin.call("PATCH", "/snapshot-policy?namespace=shop", {"every_seconds": 86400}).raise_for_status()
    admin.call("PATCH", f"/instances/{uuids['web-30']}", {"snapshot_policy": "off"}).raise_for_status()
    page.sign_in("system", served.admin_key)

    page.visit("coverage?namespace=shop")

    page.sees("1 uncovered, 29 waiting for a good snapshot.")
    assert page.texts("[data-label=Guest] a") == ["web-30", *names[:-1]]


def test_admin_decides_on_a_weaker_policy(admin, served, page):
    admin.post("/auth/namespaces", {"name": "lab"}).raise_for_status()
    admin.call("PATCH", "/snapshot-policy?namespace=lab", {"every_seconds": 30 * 86400}).raise_for_status()
    admin.call("PATCH", "/snapshot-policy", {"every_seconds": 86400}).raise_for_status()
    page.sign_in("system", served.admin_key)
    page.visit("coverage?namespace=lab")
    page.sees("undecided")

    page.activate("Accept")
    page.activate("Accept")
    page.sees("accepted")
    assert page.fits()

    page.activate("End")
    page.activate("End")
    wait_until(
        lambda: admin.get("/snapshot-policy?namespace=lab").json()["namespace"] is None,
        seconds=60,
        what="it is removed",
    )
