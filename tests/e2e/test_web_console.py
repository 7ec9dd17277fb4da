"""The web console in Chromium, by keyboard at 390 px. tests/soak/test_web_page.py has the actions."""

import inspect
import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from websockets.sync.client import connect

from fleet.api.routers.page import ROOT
from fleet.cli.commands.instance import create
from fleet.cli.field_names import API_NAMES
from fleet.cli.flags import spread
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from tests.e2e.served import As, Names, Served
from tests.hypervisor.image_files import digest, qcow2
from tests.provision import XTERM, required
from tests.servers import wait_until
from tests.support import fleet_setup
from tests.support.browser import WAIT_SECONDS, Page, open_page
from tests.support.event_page import KNOWN, WAIVED
from tests.support.serial_ports import serving_consoles
from tests.support.web_terminal import WebTerminal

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
    # These are not part of the request.
    options -= {"cli", "file", "dry_run", "exit_code", "wait", "wait_for_address", "wait_seconds"}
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
    assert not page.run("$('#sections').checkVisibility()")
    page.activate("Menu")
    assert [group.split() for group in page.texts("#sections [role=group]")] == [
        ["Overview"],
        ["GUESTS", "Instances", "Snapshots", "Images", "Networks"],
        ["PLACEMENT", "Decisions", "Rules"],
        ["ACTIVITY", "Operations"],
        ["ADMINISTRATION", "Namespace", "Quota"],
    ]

    page.activate("Instances")
    page.wait_for("location.hash === '#/instances' && !$('#sections').checkVisibility()")
    page.visit("create")
    page.fill("Name", "shop")
    page.fill("Memory", "0.5G")
    page.fill("Tags", f"note={MARKUP}")
    page.activate("Placement")
    page.fill("Node labels", f"only={node}\ndisk.kind=tape")
    page.activate("Drop the label disk.kind=tape")
    page.sees("It fits.")
    page.press("Enter")

    page.sees(f"The instance was placed on {node}")
    assert page.texts(".chip") == [f"note={MARKUP}"]
    assert page.texts(".title button, td button") == ["Update", "Delete"]
    assert page.fits()
    (made,) = admin.get(f"/instances?namespace={namespace}").json()["items"]
    assert (made["name"], made["node"], made["memory_mb"]) == ("shop", node, 512)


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
    page.sees("Its drains have the moves")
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
    page.activate("FENCE_MAX_PER_HOUR was changed")
    page.sees("configuration changed")
    page.fill("Older than", "soon")
    page.sees("Older than: Write a duration")
    page.fill("Older than", "1d")
    page.sees("No events found")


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
    page.sees(f"above its claim: 3 of 0 {name}")
    page.activate("Close")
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
    assert {"nodes", "namespaces", "backtests", "audit", "settings", "maintenance"} <= set(views)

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
    assert re.search(r"\(ruled out: .*\b1 (too small for its|short of) vCPUs", page.texts("ol.feed > li")[0])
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
    page.sees("The instance was placed")
    assert len(page.texts("[aria-label=Events] summary")) == 1
    assert not [path for path in page.requests("/decisions/") if path.endswith("/events")]

    page.run("$('[aria-label=Events] summary').click()")

    page.sees("to be tried in order")
    shown = page.texts("[aria-label=Events]")[0]
    assert "instance placed" in shown
    assert "routine steps" in shown
    assert "No node was ruled out" not in shown
    assert page.fits()


def in_module(page: Page, path: str, expression: str) -> Any:
    """Evaluate an expression in which `module` is that file of the console."""
    return page.run(f"import(new URL('{path}', $('script[type=module]').src)).then((module) => {expression})")


def sentences(page: Page, *events: tuple[str, dict[str, Any]]) -> list[str]:
    given = json.dumps([{"message": message, "payload": payload} for message, payload in events])
    return list(in_module(page, "sentences/events.js", f"{given}.map(module.eventSentence)"))


def test_every_event_is_a_sentence_although_its_fields_are_hidden(served: Served, page: Page) -> None:
    page.sign_in("system", served.admin_key)
    events = [(message, {}) for message in in_module(page, "sentences/events.js", "[...module.SENTENCES.keys()]")]
    events += [(message.text, dict.fromkeys(message.keys)) for message in KNOWN]

    for (message, _), text in zip(events, sentences(page, *events), strict=True):
        assert text != message
        assert not re.search(r"undefined|null|NaN|\[object|  |[ :]$", text), text

    hidden = {"dropped": {}, "dropped_total": 2, "dropped_by_reason": {"cordoned": 2}}
    assert sentences(
        page,
        (WAIVED, {"node": "host-a"}),
        ("schedule at stage scheduling_state", {"dropped": {"hv1": {"reason": "cordoned"}}}),
        ("schedule at stage scheduling_state", hidden),
        ("a message of a later release", {}),
        ("disks repaired", {"disks": 3}),
    ) == [
        "All nodes that fit are busy; host-a was chosen anyway",
        "Ruled out: hv1, because an operator cordoned the node",
        "Ruled out: 2 nodes, because an operator cordoned the node",
        "a message of a later release",
        "disks repaired",
    ]


def test_summaries_name_no_stage_and_no_code(served: Served, page: Page) -> None:
    expected = {
        "0 of 13 nodes fit: 9 scheduling_state, 4 sufficient_idle_memory": (
            "None of the 13 nodes fits (ruled out: 9 cordoned or draining, 4 short of memory)"
        ),
        "out_of_capacity; 0 of 3 nodes fit: 2 resources (not enough licence), 1 is its current node": (
            "None of the 3 nodes fits (ruled out: 2 because there is not enough licence, 1 is its current node)"
        ),
        "node hv1 is not eligible: cordoned (an operator cordoned the node), at stage scheduling_state": (
            "Node hv1 cannot take it: an operator cordoned the node"
        ),
        "the namespace's claim has no room: memory_mb (limit 4096, used 3072, requested 2048)": (
            "The namespace's claim has no room: 3 GiB of 4 GiB of memory in use, 2 GiB more needed"
        ),
        "node is the only node, and it fits": "node is the only node, and it fits",
    }
    page.sign_in("system", served.admin_key)

    written = f"{json.dumps(list(expected))}.map((summary) => module.decisionSentence({{summary}}))"

    assert in_module(page, "sentences/decisions.js", written) == list(expected.values())


def test_load_average_is_no_percentage(page: Page) -> None:
    page.sees("Sign in")
    module = "import(new URL('ui/chart.js', $('script[type=module]').src))"
    chart = "loadChart([{at: new Date().toISOString(), cpu: 10.48, memory: 0.5}])"

    legend = page.run(f"{module}.then(({{loadChart}}) => {chart}.querySelector('figcaption').textContent)")

    assert "Load/thread 10.5" in legend
    assert "Memory 50 %" in legend


def test_terminal_types_pastes_and_follows_its_guest(served: Served, admin: As, page: Page, new_name: Names) -> None:
    xterm = required(XTERM).folder
    node = new_name("node")
    served.node(node, worker={"version": "libvirt 9.0", "networks": ["lan"], "features": ["attach"]})
    uuid = admin.post("/instances", {"cpus": 1, "memory_mb": 64, "placement": {"node": node}}).json()["uuid"]
    page.send("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    with (
        closing(Database(served.database_url)) as db,
        serving_consoles(served.redis_url, node_registry.get(db, node).node_id) as driver,
    ):
        port = driver.ports[uuid]

        def set_state(state: str) -> None:
            fleet_setup.execute(db, f"UPDATE instances SET state = '{state}' WHERE uuid = '{uuid}'")

        def receives(text: str) -> None:
            wait_until(lambda: port.received.endswith(text.encode()), seconds=WAIT_SECONDS, what=text[-20:])

        set_state("running")
        page.sign_in("system", served.admin_key)
        page.visit(f"instances/{uuid}")
        page.sees("must install the package node-xterm")
        assert page.texts(".serial") == ["booted\nlogin: "]

        (served.folder / "xterm").symlink_to(xterm)
        page.visit("images")
        page.visit(f"instances/{uuid}")
        terminal = WebTerminal(page)
        terminal.type("root ü\r")
        terminal.shows("login: ROOT ü")
        assert port.received == "root ü\r".encode()  # and no answer to the query in the log
        assert terminal.run("origin") == "null"  # so the page's storage is closed to it
        assert page.fits()

        pasted = "日本語 line\n" * 200  # more than may be under way at once
        page.run(f"$('.terminal').focus(); navigator.clipboard.writeText({pasted!r})")
        terminal.click("Paste")
        receives(pasted.replace("\n", "\r"))
        wait_until(terminal.has_focus, seconds=WAIT_SECONDS, what="the button returns the focus")
        terminal.press_control("v")
        receives(2 * pasted.replace("\n", "\r"))
        terminal.click("Type stty")
        wait_until(lambda: re.search(rb"stty.*\r", port.received), seconds=WAIT_SECONDS, what="stty")
        rows, columns = map(int, re.findall(rb"stty rows (\d+) cols (\d+)\r", port.received)[0])
        terminal.type("x" * (columns + 1))
        terminal.shows("X" * columns)
        assert len(terminal.lines()) == rows
        assert max(map(len, terminal.lines())) == columns
        assert terminal.run("document.querySelector('.xterm-rows').getBoundingClientRect().right <= innerWidth")

        set_state("stopped")
        port.has_stopped = True
        page.sees("Waiting to connect: the guest is stopped")
        port.has_stopped = False
        set_state("running")
        page.sees("Connected.")
        assert terminal.has_focus()
        terminal.type("again")
        receives("again")

        url = f"ws://127.0.0.1:{served.port}/instances/{uuid}/console"
        with connect(url, additional_headers=admin.headers, proxy=None, open_timeout=WAIT_SECONDS):
            page.sees("another connection has taken the console over")
        WebTerminal(page)
        page.visit("images")
        wait_until(lambda: not port.is_open, seconds=WAIT_SECONDS, what="leaving the view frees the port")
