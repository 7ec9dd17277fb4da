"""The web console in Chromium, by keyboard at 390 px. tests/soak/test_web_page.py has the actions."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.api.routers.page import ROOT
from fleet.cli.commands.instance import create
from fleet.cli.commands.placement import API_NAMES
from fleet.cli.flags import spread
from tests.e2e.served import As, Names, Served
from tests.hypervisor.image_files import digest, qcow2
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
    options -= {"cli", "file", "dry_run", "wait", "wait_for_address", "wait_seconds"}  # not part of the request
    page.sign_in("system", served.admin_key)
    page.visit("create")

    names = page.run("$$('main [name]').map((input) => input.name.replace('placement.', ''))")

    options.remove("network")
    fields = {API_NAMES.get(option, option) for option in options}
    assert set(names) == fields | {"networks", "fixed_addresses", "metadata"}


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
    sections = ["Overview", "Instances", "Snapshots", "Images", "Rules", "Operations", "Decisions"]
    assert page.texts("#sections a") == sections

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


def test_sha256_agrees_with_hashlib_around_the_ends_of_blocks_and_pieces(page: Page) -> None:
    piece = 4 * 1024**2
    sizes = [0, 1, 55, 56, 63, 64, 65, 119, 120, piece - 8, piece, piece + 1]
    page.sees("Sign in")
    module = "import(new URL('lib/sha256.js', $('script[type=module]').src))"
    blobs = f"{sizes}.map((size) => new Blob([new Uint8Array(size).map((_, index) => index % 251)]))"

    found = page.run(f"{module}.then(({{sha256}}) => Promise.all({blobs}.map((blob) => sha256(blob))))")

    pattern = bytes(range(251)) * (piece // 250)
    assert found == [digest(pattern[:size]) for size in sizes]


def test_admin_uploads_an_image_that_a_tenant_can_only_use(
    served: Served, admin: As, page: Page, new_name: Names, tmp_path: Path
) -> None:
    name = new_name("image")
    namespace = new_name("ns")
    content = qcow2() + name.encode()
    (tmp_path / "disk.qcow2").write_bytes(content)
    admin.post("/auth/namespaces", {"name": namespace})
    page.sign_in("system", served.admin_key)
    page.visit("images")

    page.activate("Upload")
    page.fill("Name", name)
    page.choose_file("File", tmp_path / "disk.qcow2")
    page.fill("Firmware", "uefi")
    page.activate("Upload")

    page.sees(digest(content))
    assert page.texts(".title button") == ["Create instance", "Remove"]
    assert admin.get(f"/images/{name}").json()["firmware"] == "uefi"

    page.run("$('#sign-out').click()")
    page.sign_in(namespace, admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "web"}).json()["key"])
    page.sees("uefi")
    assert page.texts(".title button") == ["Create instance"]
    page.activate("Create instance")
    page.sees("Preview")
    assert page.run("$$('[name=image], [name=disk_gb]').map((input) => input.value)") == [name, "3G"]
    assert not page.texts("[name=fixed_addresses]")
    page.visit("create")
    page.fill("Image", name)
    page.press("Tab")
    page.wait_for("$('[name=disk_gb]').value === '3G'")
    page.visit("images")
    assert not page.texts(".title button")
    admin.delete(f"/images/{name}").raise_for_status()
