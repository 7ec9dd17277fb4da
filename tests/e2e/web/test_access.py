"""Namespaces, keys, and what each key may see and do."""

import re

import pytest

from fleet.api.routers.page import ROOT
from tests.e2e.web.steps import HOLD_THE_NEXT_POST, reserve, sign_in_to_new_namespace
from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Page

pytestmark = pytest.mark.system

ANSWER_AS_ANOTHER_RELEASE = """
window.realFetch = fetch;
window.fetch = async (...call) => {
  const answer = await realFetch(...call);
  const text = (await answer.text()).replace(answer.headers.get("Fleet-Release"), "9.0.0+r0900");
  return new Response(text || null, { status: answer.status, headers: { "Fleet-Release": "9.0.0+r0900" } });
};
"""


def test_console_asks_only_for_permissions_that_exist(admin: As) -> None:
    source = "".join(file.read_text() for file in ROOT.rglob("*.js"))
    asked = set(re.findall(r'"((?:GET|POST|PUT|DELETE) /\S+)"', source))

    assert asked
    assert asked <= set(admin.get("/auth/permissions").json()["routes"])


def test_admin_creates_a_namespace_and_a_key_and_deletes_both(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    namespace = new_name("ns")
    served.node(new_name("node"))
    page.send("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    page.sign_in("system", served.admin_key)
    page.visit("namespaces")
    page.activate("Create namespace")
    page.fill("Name", "system")
    page.activate("Create")
    page.sees("namespace system exists already")
    page.fill("Name", namespace)
    page.activate("Create")
    page.sees("It has no key")

    page.activate("Create key")
    page.fill("Name", "wall")
    page.fill("Expires in", "90d")
    page.fill("Tag", "role=web")
    page.sees("an owner cannot be limited to a tag")
    page.choose("Role", "viewer")
    page.sees("has the tag 'role=web'")
    page.activate("Create")
    page.activate("Copy")
    page.sees("Copied.")
    key = page.run("navigator.clipboard.readText()")
    assert page.texts(".secret code") == [key]
    page.press("Escape")
    page.sees("viewer for the tag role=web")
    page.wait_for(f"!document.body.textContent.includes('{key}')")
    (stored,) = admin.get(f"/auth/namespaces/{namespace}/keys").json()["items"]
    assert (stored["role"], stored["tag"]) == ("viewer", "role=web")
    assert stored["expires_at"]

    with As.login(served.url, namespace, key) as wall:
        page.wait_for("$('[aria-label=Keys] td button')")
        page.run("$('[aria-label=Keys] td button').focus()")
        page.press("Enter")
        page.sees("stop working at once")
        page.activate("Delete")
        page.sees("It has no key")
        page.wait_for("!$('dialog')")
        assert wall.get("/instances").status_code == 401

    (uuid,) = reserve(admin, namespace, "last")
    page.activate("Delete namespace")
    page.sees("still holds 1 instance")
    assert page.texts("dialog a") == ["Show its instances"]
    admin.delete(f"/instances/{uuid}").raise_for_status()
    page.activate("Delete")  # asks again, and shows what the delete would do
    page.sees("You cannot undo it")
    page.activate("Delete")
    page.sees("Create namespace")
    assert admin.get(f"/auth/namespaces/{namespace}").status_code == 404


def test_key_is_shown_although_its_dialog_was_closed_and_is_copied_without_https(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    page.send("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    sign_in_to_new_namespace(admin, page, new_name)
    page.visit("namespaces")
    page.activate("Create key")
    page.fill("Name", "late")
    page.tab_to("Create", "button")
    page.run(HOLD_THE_NEXT_POST)
    page.press("Enter")
    page.press("Escape")
    page.wait_for("!$('dialog')")

    page.run("release()")

    page.sees("cannot show it again")
    page.run("Object.defineProperty(navigator, 'clipboard', {value: undefined, configurable: true}); null")
    page.activate("Copy")
    page.sees("Copied.")
    page.run("delete navigator.clipboard")
    assert page.run("navigator.clipboard.readText()").startswith("late.")


def test_delete_of_a_key_names_its_descendants_and_can_delete_them(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    namespace = sign_in_to_new_namespace(admin, page, new_name)
    keys = f"/auth/namespaces/{namespace}/keys"
    with As.login(served.url, namespace, admin.post(keys, {"name": "ann"}).json()["key"]) as ann:
        ann.post(keys, {"name": "job"}).raise_for_status()
    page.visit("namespaces")
    page.sees(f"by {namespace}/ann")

    page.run("$('[aria-label=Keys] td button').focus()")
    page.press("Enter")
    page.sees(f"{namespace}/job, made by {namespace}/ann, keeps working")
    page.toggle("With its descendants")
    page.sees("ends too")
    page.activate("Delete")

    page.sees("The key is deleted.")
    assert [key["name"] for key in admin.get(keys).json()["items"]] == ["web"]


def test_tenant_sees_only_its_namespace_and_is_warned_of_deleting_its_own_key(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    namespace = sign_in_to_new_namespace(admin, page, new_name)
    page.visit("namespaces/system")
    page.sees("no such namespace")

    page.visit("namespaces")

    page.sees("this session")
    assert page.texts("main h1, main h2") == [namespace, "Use", "Keys", "Quota", "Ceilings", "Events"]
    assert page.texts("main button") == ["Create key", "Delete"]
    page.activate("Delete")
    page.sees("You are signed in with this key")


def test_read_only_admin_sees_every_view_and_no_action(served: Served, admin: As, page: Page, new_name: Names) -> None:
    node = new_name("node")
    name = new_name("wall")
    served.node(node)
    made = admin.post("/instances", {"name": name, "cpus": 1, "memory_mb": 64, "placement": {"node": node}}).json()
    key = admin.post("/auth/namespaces/system/keys", {"name": name, "read_only": True}).json()["key"]
    page.sign_in("system", key)
    page.sees("read-only")
    views = page.run("$$('#sections a').map((link) => link.hash.slice(2))")
    assert {"nodes", "storage", "namespaces", "backtests", "audit", "settings", "maintenance"} <= set(views)

    tabs = ("summary", "load", "disks", "snapshots", "placement", "events", "details")
    instance_tabs = [f"instances/{made['uuid']}?tab={tab}" for tab in tabs]
    actions = "main :is(button:not(.pager *, .periods *, .sort, .more-filters), [type=checkbox], .empty[role=status])"
    for view in (*views, f"nodes/{node}", "namespaces/system", *instance_tabs):
        page.visit(view)
        assert not page.texts(actions), view

    assert [title.lower() for title in page.texts(".tabs a")] == list(tabs)
    admin.delete(f"/auth/namespaces/system/keys/{name}").raise_for_status()


def test_page_of_another_release_asks_for_a_reload(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    assert page.texts("#outage") == [""]
    page.run(ANSWER_AS_ANOTHER_RELEASE)
    try:
        page.sees("Reload the page")
        page.run("$('#sign-out').click()")
        page.fill("Namespace", "system")
        page.fill("Key", served.admin_key)
        page.press("Enter")
        page.wait_for("$('#login-problem').innerText.includes('Reload the page')")
    finally:
        page.run("window.fetch = window.realFetch")
