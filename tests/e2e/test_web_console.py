"""The web console in Chromium, by keyboard at 390 px. tests/soak/test_web_page.py has the actions."""

import inspect
import re
from collections.abc import Iterator

import pytest

from fleet.api.routers.page import ROOT
from fleet.cli.commands.instance import create
from fleet.cli.commands.placement import API_NAMES
from fleet.cli.flags import spread
from tests.e2e.served import As, Names, Served
from tests.support.browser import Page, open_page

pytestmark = pytest.mark.system
MARKUP = "<b>bold</b>"


@pytest.fixture(scope="module")
def browser(served: Served, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with open_page(served.url, tmp_path_factory.mktemp("browser")) as page:
        yield page


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    yield browser
    browser.run("$('#sign-out').click()")


def test_create_form_has_every_option_of_the_command_line(served: Served, page: Page) -> None:
    options = set(inspect.signature(spread(create), follow_wrapped=False).parameters)
    options -= {"cli", "file", "dry_run", "wait", "wait_seconds"}  # not part of the request
    page.sign_in("system", served.admin_key)
    page.visit("create")

    names = page.run("$$('main [name]').map((input) => input.name.replace('placement.', ''))")

    assert set(names) == {API_NAMES.get(option, option) for option in options} | {"metadata"}


def test_console_asks_only_for_permissions_that_exist(admin: As) -> None:
    source = "".join(file.read_text() for file in ROOT.rglob("*.js"))
    asked = set(re.findall(r'"((?:GET|POST|PUT|DELETE) /\S+)"', source))

    assert asked
    assert asked <= set(admin.get("/auth/permissions").json()["routes"])


def test_create_shows_its_warning_and_the_rules_page_lists_the_break(served, admin, page, new_name):
    node = new_name("node")
    served.node(node)
    rule = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": node}}
    admin.post(
        "/instances",
        {"name": "shy", "cpus": 1, "memory_mb": 64, "placement": {"node": node}, "placement_rules": [rule]},
    )
    page.sign_in("system", served.admin_key)
    page.visit("create")
    values = {"name": "noisy", "tags": f"role={node}", "placement.node": node}
    for name, value in values.items():
        page.run(f"$('[name=\"{name}\"]').value = '{value}'")

    page.activate("Create")
    page.sees("it breaks a rule of instance shy")
    page.activate("Close")
    page.visit("rules")

    page.sees(f"virtual_machine has_not role={node}")
    assert page.fits()


def test_tenant_creates_with_a_remedy_and_sees_no_admin_action(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    node, namespace = new_name("node"), new_name("ns")
    served.node(node, labels={"only": node})
    admin.post("/auth/namespaces", {"name": namespace})
    page.sign_in(namespace, admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "web"}).json()["key"])
    assert page.texts("#sections a") == ["Overview", "Instances", "Rules", "Operations", "Decisions"]

    page.visit("create")
    page.fill("Name", "shop")
    page.fill("Memory", "0.5G")
    page.fill("Tags", f"note={MARKUP}")
    page.activate("Placement")
    page.fill("Node labels", f"only={node}\ndisk.kind=tape")
    page.activate("Drop the label disk.kind=tape")
    page.sees("It fits.")
    page.press("Enter")

    page.sees("instance placed")
    assert page.texts(".chip") == [f"note={MARKUP}"]
    assert page.texts(".title button, td button") == ["Update", "Delete"]
    assert page.fits()
    (made,) = admin.get(f"/instances?namespace={namespace}").json()["items"]
    assert (made["name"], made["node"], made["memory_mb"]) == ("shop", node, 512)


def test_actions_that_the_instance_rules_out_are_hidden(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    module = "import(new URL('actions/instance.js', $('script[type=module]').src))"

    def offered(fields: str) -> set[str]:
        buttons = f"module.instanceActions({{state: 'running', {fields}}}).filter(Boolean)"
        return set(page.run(f"{module}.then((module) => {buttons}.map((button) => button.textContent))"))

    assert offered("") - offered("gpus: 1") == {"Migrate", "Fork"}
    assert offered("") - offered("origin: 'adopted'") == {"Migrate", "Fork", "Resize"}
    assert offered("") - offered("state: 'sleeping'") == {"Reboot", "Resize"}
    assert offered("") ^ offered("state: 'paused'") == {"Resume", "Resize"}
    assert offered("") ^ offered("state: 'paused', pause_reason: 'panicked'") == {"Start", "Resize"}


def test_tenant_sees_its_limits_and_use(served: Served, admin: As, page: Page, new_name: Names) -> None:
    namespace = new_name("ns")
    served.node(new_name("node"))
    admin.post("/auth/namespaces", {"name": namespace})
    limits = {"limit_cpus": 7, "limit_memory_mb": 1024, "limit_disk_gb": 10}
    admin.post(f"/auth/namespaces/{namespace}/claims", {**limits, "expires_in_seconds": None})
    admin.post("/instances", {"namespace": namespace, "cpus": 2, "memory_mb": 256})
    page.sign_in(namespace, admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "web"}).json()["key"])

    page.visit("")

    page.sees("never expires")
    assert page.texts(".tiles .card")[0].split() == ["vCPUs", "in", "use", "2", "of", "7"]
