"""Maintenance, settings and the audit log."""

import pytest

from fleet.model.config.config_groups import CLUSTER_GROUPS
from tests.e2e.web.steps import MARKUP, reserve
from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Page

pytestmark = pytest.mark.system


def test_maintenance_is_planned_started_and_cancelled(served: Served, admin: As, page: Page, new_name: Names) -> None:
    node = new_name("node")
    served.node(node, labels={"only": node})
    page.sign_in("system", served.admin_key)
    page.visit("maintenance")

    page.activate("Start maintenance")
    page.fill("Only nodes with labels", f"only={node}")
    page.sees("1 of 1 node can be emptied, in 1 wave with 0 moves")
    page.activate("Start")
    page.sees("it waits for its turn")
    assert page.texts("[data-label=Node]") == [node]
    page.visit(f"tasks/{admin.get('/maintenance').json()['id']}")
    page.sees("Each node's drain is a separate task")
    page.activate("Maintenance")
    page.activate("Cancel maintenance")
    page.sees("Ready nodes stay cordoned")
    page.activate("Cancel maintenance")

    page.sees("the maintenance ended first")
    assert page.texts(".title button") == ["Start maintenance"]
    assert admin.get("/maintenance").json()["state"] == "cancelled"


def test_setting_is_refused_at_its_field_changed_reset_and_found_in_the_audit_log(
    served: Served, admin: As, page: Page
) -> None:
    path = "/admin/config/FENCE_MAX_PER_HOUR"
    page.sign_in("system", served.admin_key)
    page.visit("settings?search=fence+max")

    page.activate("Change")
    page.sees("Accepted: a whole number")
    page.fill("Value", MARKUP)
    page.activate("Save")
    page.sees("Correct the marked fields")
    assert MARKUP in page.texts(".field small.bad")[0]
    page.fill("Value", "7")
    page.activate("Save")
    page.sees("by system/")
    assert admin.get(path).json()["value"] == "7"
    page.activate("Reset")
    page.sees("It changes from 7 to 2")
    page.activate("Reset")
    page.wait_for("!$('dialog')")
    assert not admin.get(path).json()["is_set"]

    page.activate("History of changes")
    page.sees("was reset")
    assert page.texts("td summary")[:2] == [
        "FENCE_MAX_PER_HOUR was reset from 7 to its default 2",
        "FENCE_MAX_PER_HOUR was changed from 2 to 7",
    ]
    assert page.texts("[data-label=Object]")[0] == "setting FENCE_MAX_PER_HOUR"
    page.activate("FENCE_MAX_PER_HOUR was changed")
    page.sees("configuration changed")
    page.fill("Older than", "soon")
    page.sees("Older than: Write a duration")
    page.fill("Older than", "1d")
    page.sees("No events found")


def test_settings_stand_in_explained_groups_which_a_search_finds(served: Served, admin: As, page: Page) -> None:
    page.sign_in("system", served.admin_key)

    page.visit("settings")

    assert page.texts("main h2") == [group.title for group in CLUSTER_GROUPS]
    assert page.texts(".lead") == [group.explanation for group in CLUSTER_GROUPS]
    keys = [setting["key"] for setting in admin.get("/admin/config").json()["items"]]
    assert sorted(page.texts("[data-label=Setting] b")) == sorted(keys)
    page.visit("settings?search=housekeeping")
    assert page.texts("main h2") == ["Housekeeping"]


def test_audit_log_shows_and_finds_deleted_instances_by_name(served, admin, page, new_name):
    served.node(new_name("node"))
    name = new_name("db")
    admin.post("/auth/namespaces", {"name": "shop"})
    for namespace in ("shop", "shop", "system"):
        for uuid in reserve(admin, namespace, name, "other"):
            admin.delete(f"/instances/{uuid}").raise_for_status()
    page.sign_in("system", served.admin_key)

    def found(query: str) -> list[str]:
        page.visit(f"audit?message=instance+delete+requested&{query}")
        return page.texts("[data-label=Object] a")

    assert found(f"object={name}") == [name, f"shop/{name}", f"shop/{name}"]
    assert found(f"object=system/{name}&type=instance") == [name]
    assert found(f"object={name}&type=node") == []
    today = page.run("new Date().toLocaleDateString('sv')")
    assert len(found(f"object={name}&since=2020-01-03&until={today}")) == 3
    assert found(f"object={name}&until=2020-01-03+12:00") == []
