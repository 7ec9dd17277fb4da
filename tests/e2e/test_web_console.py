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
HOLD_THE_NEXT_POST = """{
    const real = fetch;
    const released = new Promise((resolve) => (window.release = resolve));
    window.fetch = (path, options) => {
        if (options.method !== "POST") return real(path, options);
        window.fetch = real;
        return released.then(() => real(path, options));
    };
}"""


@pytest.fixture(scope="module")
def browser(served: Served, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with open_page(served.url, tmp_path_factory.mktemp("browser")) as page:
        yield page


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    yield browser
    browser.run("$('#sign-out').click()")


def sign_in_to_new_namespace(served: Served, admin: As, page: Page, new_name: Names) -> str:
    namespace = new_name("ns")
    admin.post("/auth/namespaces", {"name": namespace})
    page.sign_in(namespace, admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "web"}).json()["key"])
    return namespace


def reserve(admin: As, namespace: str, *names: str) -> list[str]:
    """Create external instances, which run and are deleted without a worker."""
    request = {"namespace": namespace, "cpus": 1, "memory_mb": 64, "external": True}
    return [admin.post("/instances", {**request, "name": name}).raise_for_status().json()["uuid"] for name in names]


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
    sections = ["Overview", "Instances", "Snapshots", "Images", "Namespace", "Rules", "Operations", "Decisions"]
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


def test_maintenance_task_says_where_its_nodes_are_and_what_a_cancel_leaves(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    node = new_name("node")
    served.node(node, labels={"only": node})
    task = admin.post("/maintenance", {"labels": {"only": node}}).raise_for_status().json()["id"]
    page.sign_in("system", served.admin_key)

    page.visit(f"tasks/{task}")
    page.sees("fleet maintenance show")
    page.sees("Its drains have the moves")
    page.activate("Cancel task")
    page.sees("Ready nodes stay cordoned")
    page.activate("Cancel task")
    page.sees("cancelled")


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


def test_custom_resource_is_requested_and_shown_with_its_count_and_quota(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    name = new_name("lic")  # of the node, the resource and the namespace
    served.node(name)
    admin.put(f"/nodes/{name}", {"custom_resources": {name: 3}}).raise_for_status()
    admin.post("/auth/namespaces", {"name": name})
    limits = {"limit_cpus": 1, "limit_memory_mb": 2048, "limit_disk_gb": 10, "limit_resources": {name: 0, "gpus": 2}}
    admin.post(f"/auth/namespaces/{name}/claims", {**limits, "expires_in_seconds": None}).raise_for_status()
    page.sign_in("system", served.admin_key)

    page.visit("create")
    page.fill("Name", "db")
    page.fill("Namespace", name)
    page.activate("Custom resources")
    page.fill("Amounts", name)
    page.sees(f"{name} needs a whole number")
    page.fill("Amounts", f"{name}=4")
    page.activate(f"Ask for 3 {name}")
    page.sees("It fits.")
    page.press("Enter")
    page.sees(f"3\xa0{name}")

    for path, selector, text in (
        ("", ".tiles .card", f"{name} in use 3 of 3"),
        (f"nodes/{name}", ".usage", f"{name} 3 of 3"),
        ("claims", ".usage", f"{name} 3 of 0"),
        ("namespaces", ".usage", "GPUs 0 of 2"),
        (f"namespaces/{name}", ".tiles .card:has(.meter.bad)", f"{name} in use 3 of 0"),
    ):
        page.visit(path)
        page.sees(name)
        assert text.split() in [found.split() for found in page.texts(selector)], path
        assert page.fits()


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
    page.toggle("Read-only")
    page.activate("Create")
    page.activate("Copy")
    page.sees("Copied.")
    key = page.run("navigator.clipboard.readText()")
    assert page.texts(".secret code") == [key]
    page.press("Escape")
    page.sees("read-only")
    page.wait_for(f"!document.body.textContent.includes('{key}')")
    (stored,) = admin.get(f"/auth/namespaces/{namespace}/keys").json()["items"]
    assert stored["read_only"]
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
    page.activate("Delete")
    page.sees("still holds 1 instance")
    assert page.texts("dialog a") == ["Show its instances"]
    admin.delete(f"/instances/{uuid}").raise_for_status()
    page.activate("Delete")
    page.sees("Create namespace")
    assert admin.get(f"/auth/namespaces/{namespace}").status_code == 404


def test_key_is_shown_although_its_dialog_was_closed_and_is_copied_without_https(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    page.send("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    sign_in_to_new_namespace(served, admin, page, new_name)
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


def test_tenant_sees_only_its_namespace_and_is_warned_of_deleting_its_own_key(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    namespace = sign_in_to_new_namespace(served, admin, page, new_name)
    page.visit("namespaces/system")
    page.sees("no such namespace")

    page.visit("namespaces")

    page.sees("this session")
    assert page.texts("main h1, main h2") == [namespace, "Use", "Keys", "Events"]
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
    assert {"nodes", "namespaces", "backtests"} <= set(views)

    for view in (*views, f"nodes/{node}", "namespaces/system", f"instances/{made['uuid']}"):
        page.visit(view)
        assert not page.texts("main :is(button:not(.pager *, .periods *), [type=checkbox], .empty[role=status])"), view

    assert "Console" not in page.texts("main h2")
    admin.delete(f"/auth/namespaces/system/keys/{name}").raise_for_status()


def test_selection_outlasts_updates_and_filters_and_each_row_gets_its_result(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    served.node(new_name("node"))
    namespace = sign_in_to_new_namespace(served, admin, page, new_name)
    _, guarded, _ = reserve(admin, namespace, "old", "guarded", "bystander")
    admin.call("PATCH", f"/instances/{guarded}", {"protected": True}).raise_for_status()
    page.visit("instances")
    page.toggle("guarded")
    page.toggle("old")
    page.run("document.activeElement.blur()")  # A list holds its rows still while it has the focus.

    reserve(admin, namespace, "newcomer")

    page.sees("newcomer")
    assert page.run("$$('.select:checked').map((box) => box.ariaLabel)") == ["guarded", "old"]
    page.fill("Name or uuid", "guard")
    page.sees("2 selected, 1 not in this list")
    page.activate("Delete")
    page.sees("It is protected")
    assert page.texts("dialog td a") == ["guarded", "old"]
    page.activate("Delete 2 instances")
    page.sees("1 done, 1 refused")
    refused, done = page.texts("[data-label=Result]")
    assert ("protected" in refused, done) == (True, "done")
    page.press("Escape")
    page.sees("1 selected")
    left = admin.get(f"/instances?namespace={namespace}").json()["items"]
    assert {instance["name"] for instance in left} == {"guarded", "bystander", "newcomer"}


def test_lists_name_instances_and_show_addresses_without_a_request_for_each_row(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    node = new_name("node")
    name = new_name("web")
    served.node(node, worker={"version": "libvirt 9.0", "networks": ["lan"], "features": ["addresses"]})
    request = {"name": name, "cpus": 1, "memory_mb": 64, "placement": {"node": node}}
    fixed = {"networks": ["lan"], "fixed_addresses": {"lan": {"addresses": ["192.0.2.77/24"]}}}
    created = admin.post("/instances", {**request, **fixed})
    assert created.status_code == 201, created.text
    assert admin.post("/instances", {**request, "name": f"{name}-huge", "cpus": 500}).is_error
    page.sign_in("system", served.admin_key)
    page.visit("images")  # not the view of an earlier test
    page.watch_requests()

    page.visit(f"instances?search={name}")
    assert page.texts("[data-label=Addresses]") == ["192.0.2.77"]
    for width in (1160, 900, 740, 390):
        page.resize(width)
        assert page.fits(), width
    page.visit("decisions")
    page.sees(f"create {name} on {node}")
    page.sees(f"create {name}-huge")
    page.visit("operations")
    page.sees(name)
    assert not page.requests("/instances/")
    page.visit("nodes")
    assert not page.requests("/nodes/")


def test_placement_is_one_line_whose_stages_are_read_when_it_opens(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    served.node(new_name("node"))
    namespace = sign_in_to_new_namespace(served, admin, page, new_name)
    (uuid,) = reserve(admin, namespace, "web")
    page.visit("images")  # not the view of an earlier test
    page.watch_requests()
    page.visit(f"instances/{uuid}")
    page.sees("instance placed")
    assert not [line for line in page.texts("summary") if "schedul" in line]
    assert not [path for path in page.requests("/decisions/") if path.endswith("/events")]

    page.run("$$('summary').find((line) => line.innerText.includes('instance placed')).click()")

    page.sees("schedule final candidates")
    assert page.fits()


def test_load_average_is_no_percentage(page: Page) -> None:
    page.sees("Sign in")
    module = "import(new URL('ui/chart.js', $('script[type=module]').src))"
    chart = "loadChart([{at: new Date().toISOString(), cpu: 10.48, memory: 0.5}])"

    legend = page.run(f"{module}.then(({{loadChart}}) => {chart}.querySelector('figcaption').textContent)")

    assert "Load/thread 10.5" in legend
    assert "Memory 50 %" in legend
