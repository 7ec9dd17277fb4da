"""Changing the networks of a guest."""

from contextlib import closing

import pytest

from fleet.ledger.db.database import Database
from tests.support.api.served import As, Served
from tests.support.ledger.fleet_setup import execute
from tests.support.programs.browser import Page
from tests.support.services.network_nodes import add_network_node

pytestmark = pytest.mark.system


@pytest.fixture(scope="module", autouse=True)
def networks(served: Served, admin: As) -> None:
    add_network_node(served, "n1")
    admin.post("/auth/namespaces", {"name": "shop"})
    for name, vlan, prefix in (("prod", 20, "192.0.2"), ("backup", 21, "198.51.100")):
        addresses = {"subnet": f"{prefix}.0/24", "range": f"{prefix}.50-{prefix}.59"}
        admin.post("/networks", {"name": name, "node_network": f"trunk-{vlan}", **addresses}).raise_for_status()


def guest_on_prod(served: Served, admin: As, state: str) -> str:
    request = {"namespace": "shop", "cpus": 1, "memory_mb": 64, "networks": ["prod"]}
    uuid: str = admin.post("/instances", request).raise_for_status().json()["uuid"]
    with closing(Database(served.database_url)) as db:  # no worker runs
        execute(db, "UPDATE instances SET state = :state WHERE uuid = :uuid", state=state, uuid=uuid)
        execute(db, "DELETE FROM operations")
    return uuid


def open_dialog(page: Page, uuid: str) -> None:
    page.visit(f"instances/{uuid}")
    page.open_tab("Details")
    page.activate("Change networks")
    page.sees("Nothing has changed yet")


def test_tenant_joins_a_network_and_keeps_its_address(served: Served, admin: As, page: Page) -> None:
    uuid = guest_on_prod(served, admin, "stopped")
    (before,) = admin.get(f"/instances/{uuid}").json()["interfaces"]
    page.sign_in("shop", admin.post("/auth/namespaces/shop/keys", {"name": "web"}).json()["key"])
    open_dialog(page, uuid)
    assert page.run("$$('dialog :checked').map((box) => box.value)") == ["prod"]

    page.toggle("backup")
    page.sees("backup: 198.51.100.")
    page.activate("Save")

    page.wait_for("!$('dialog form')")
    kept, joined = admin.get(f"/instances/{uuid}").json()["interfaces"]
    assert kept == before
    assert joined["network"] == "trunk-21"
    page.wait_for("$('main').innerText.includes('prod, backup')")
    assert "trunk" not in page.texts("main")[0]


def test_admin_names_an_address(served: Served, admin: As, page: Page) -> None:
    uuid = guest_on_prod(served, admin, "stopped")
    page.sign_in("system", served.admin_key)
    open_dialog(page, uuid)

    page.fill("Fixed addresses", "prod,address=192.0.2.5/24")
    page.sees("gives up 192.0.2.")
    page.activate("Save")

    page.sees("The networks were changed")
    assert admin.get(f"/instances/{uuid}").json()["interfaces"][0]["addresses"] == ["192.0.2.5/24"]


def test_running_guest_changes_its_filter_but_not_its_networks(served: Served, admin: As, page: Page) -> None:
    uuid = guest_on_prod(served, admin, "running")
    page.sign_in("system", served.admin_key)
    open_dialog(page, uuid)

    page.toggle("backup")
    page.sees("only a stopped guest can change its networks")
    page.toggle("backup")
    page.toggle("Filter on prod")
    page.sees("It will have these interfaces")
    page.activate("Save")

    page.wait_for("!$('dialog form')")
    (interface,) = admin.get(f"/instances/{uuid}").json()["interfaces"]
    assert not interface["filtered"]
