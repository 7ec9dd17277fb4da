"""The order and the pages of the list of instances, and the search in the header."""

import pytest

from tests.e2e.web.steps import in_module, reserve, sign_in_to_new_namespace
from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Page

pytestmark = pytest.mark.system

NAMES = "[data-label=Name] a"
# Stands in for an API that has more instances than the browser reads at once: each page has one.
ENDLESS_LIST = """{
    const real = (window.realFetch = fetch);
    window.fetch = (path, options) => real(path.replace("limit=1000", "limit=1"), options);
}"""


def wait_for_first(page: Page, name: str) -> None:
    page.wait_for(f"$('{NAMES}')?.innerText === '{name}'")


def test_order_covers_all_pages_and_outlasts_a_filter(served: Served, admin: As, page: Page, new_name: Names) -> None:
    for _ in range(7):
        served.node(new_name("node"))
    names = [f"vm-{number}" for number in range(1, 104)]
    reserve(admin, sign_in_to_new_namespace(admin, page, new_name), *names)

    page.visit("instances")
    assert page.texts(NAMES) == names[:100]
    page.sees("1 to 100 of 103")
    assert page.run("$$('tbody tr').filter((row) => row.getBoundingClientRect().bottom < innerHeight).length") >= 8
    page.run("$('.pager button:last-child').click()")
    wait_for_first(page, "vm-101")

    page.run("$('main').focus()")
    page.activate("Name")
    wait_for_first(page, "vm-103")
    assert page.run("[location.hash, $('[aria-sort]').ariaSort]") == ["#/instances?sort=-name", "descending"]
    page.fill("Name, address", "vm-10")
    page.wait_for(f"$$('{NAMES}').length === 5")
    assert page.texts(NAMES) == ["vm-103", "vm-102", "vm-101", "vm-100", "vm-10"]


def test_list_that_is_too_long_says_so_and_continues(served: Served, admin: As, page: Page, new_name: Names) -> None:
    served.node(new_name("node"))
    reserve(admin, sign_in_to_new_namespace(admin, page, new_name), *"abcdefg")
    page.run(ENDLESS_LIST)

    page.visit("instances?sort=name")
    page.sees("too long to read and sort at once")
    assert page.texts(NAMES) == list("cdefg")
    page.activate("Continue with the rest")

    wait_for_first(page, "a")
    page.run("window.fetch = realFetch")


def test_unknown_values_come_last_in_both_directions(page: Page) -> None:
    page.sees("Sign in")
    both = "[false, true].map((descending) => module.sortedBy([10, null, 0, 9], (value) => value, { descending }))"

    assert in_module(page, "lib/order.js", both) == [[0, 9, 10, None], [10, 9, 0, None]]


def test_last_snapshots_of_all_rows_take_one_request(served: Served, admin: As, page: Page, new_name: Names) -> None:
    served.node(new_name("node"))
    namespace = sign_in_to_new_namespace(admin, page, new_name)
    for name in ("a", "b", "c"):
        admin.post("/instances", {"namespace": namespace, "name": name, "cpus": 1, "memory_mb": 64}).raise_for_status()
    page.visit("images")  # not the view of an earlier test
    page.watch_requests()

    page.visit("instances")

    page.wait_for("performance.getEntriesByType('resource').some(({ name }) => name.split('uuid=').length === 4)")
    assert not page.requests("/instances/")
    assert not page.requests("/snapshots")


def test_one_search_finds_instances_addresses_and_nodes(served: Served, admin: As, page: Page, new_name: Names) -> None:
    node = new_name("node")
    served.node(node, worker={"version": "libvirt 9.0", "networks": ["lan"]})

    def create(name: str, address: str) -> str:
        fixed = {"networks": ["lan"], "fixed_addresses": {"lan": {"addresses": [f"{address}/24"]}}}
        request = {"name": name, "cpus": 1, "memory_mb": 64, "placement": {"node": node}, **fixed}
        return str(admin.post("/instances", request).raise_for_status().json()["uuid"])

    create(f"{node}-a", "198.51.100.10")
    exact = create(f"{node}-b", "198.51.100.1")
    page.sign_in("system", served.admin_key)
    page.visit("images")  # not the view of an earlier test
    page.activate("Menu")
    page.run("$('#search input').focus()")

    page.send("Input.insertText", text=node)
    page.sees(f"{node}-b")
    assert page.texts(".hits b") == [node, f"{node}-a", f"{node}-b"]
    assert page.fits()
    page.press("Escape")
    page.send("Input.insertText", text="198.51.100.1")
    page.press("Enter")

    page.wait_for(f"location.hash === '#/instances/{exact}' && $('.hits').hidden")


def test_admin_tells_the_namesakes_of_tenants_apart(served: Served, admin: As, page: Page, new_name: Names) -> None:
    served.node(new_name("node"))
    shop = new_name("shop")
    wiki = new_name("wiki")
    for namespace in (shop, wiki):
        admin.post("/auth/namespaces", {"name": namespace}).raise_for_status()
    _, wanted = reserve(admin, shop, "a-db", "db")
    reserve(admin, wiki, "db")
    page.sign_in("system", served.admin_key)
    page.visit("images")  # not the view of an earlier test
    page.activate("Menu")
    page.run("$('#search input').focus()")

    page.send("Input.insertText", text=f"{shop}/db")
    page.press("Enter")

    page.wait_for(f"location.hash === '#/instances/{wanted}' && $('main h1')?.innerText === '{shop}/db'")
    page.activate("Delete")
    page.sees(f"Delete {shop}/db")
    page.press("Escape")
