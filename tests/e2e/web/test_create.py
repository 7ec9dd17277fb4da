"""The form for a new instance, and the images that it offers."""

import inspect
from pathlib import Path

import pytest

from fleet.cli.commands.instance import create
from fleet.cli.parsing.flags import spread
from fleet.cli.printing.field_names import API_NAMES
from tests.e2e.web.steps import MARKUP
from tests.hypervisor.image_files import digest, qcow2
from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Page

pytestmark = pytest.mark.system


def test_create_form_has_every_option_of_the_command_line(served: Served, page: Page) -> None:
    options = set(inspect.signature(spread(create), follow_wrapped=False).parameters)
    # These are not part of the request.
    options -= {"cli", "file", "dry_run", "exit_code", "wait", "wait_for_address", "wait_seconds"}
    page.sign_in("system", served.admin_key)
    page.visit("create")

    names = page.run("$$('main [name]').map((input) => input.name.replace(/^\\w+\\.|\\[.*/, ''))")

    options.remove("network")
    fields = {API_NAMES.get(option, option) for option in options}
    assert set(names) == fields | {"networks", "fixed_addresses", "metadata"}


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

    page.sees(f"Never beside an instance tagged role={node}.")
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
        ["GUESTS", "Instances", "Snapshots", "Coverage", "Images", "Networks"],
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
    page.sees("There is room")
    page.press("Enter")

    page.sees(f"{node} is the only")
    assert page.texts(".chip") == [f"note={MARKUP}"]
    assert page.texts(".title button:not([aria-disabled]), td button") == [
        "Start",
        "Stop",
        "Reboot",
        "Update",
        "Delete",
    ]
    assert page.fits()
    (made,) = admin.get(f"/instances?namespace={namespace}").json()["items"]
    assert (made["name"], made["node"], made["memory_mb"]) == ("shop", node, 512)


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
    page.sees("There is room")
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
    (tmp_path / "disk.vmdk").write_bytes(b"KDMV" + bytes(100_000))
    page.choose_file("File", tmp_path / "disk.vmdk")
    page.sees("disk.vmdk is a VMDK image")
    page.choose_file("File", tmp_path / "disk.qcow2")
    page.fill("Firmware", "uefi")
    page.activate("Upload")

    page.sees("has no boot sector")
    page.activate("Close")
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
    page.choose("Image", name)
    page.wait_for("$('[name=disk_gb]').value === '3G'")
    page.visit("images")
    assert not page.texts(".title button")
    admin.delete(f"/images/{name}").raise_for_status()


def test_form_asks_for_an_image_and_shows_keys_and_networks_at_once(served, page, new_name):
    served.node(new_name("node"), worker={"version": "libvirt 9.0", "networks": ["lan"]})
    page.sign_in("system", served.admin_key)
    page.visit("images")  # not the view of an earlier test

    page.visit("create")

    page.sees("Choose an image.")
    assert not page.texts(".preview .good")
    assert page.run("$('[name=ssh_keys]').checkVisibility()")
    page.toggle("lan")
    assert page.run("$('[name=networks]').value") == "lan"


def test_restart_policy_is_sent_only_if_chosen(served, page):
    page.sign_in("system", served.admin_key)
    page.visit("create")
    page.wait_for("$('[name=restart]').length === 3")

    assert page.run("[...$('[name=restart]').options].map((option) => option.value)") == ["", "no", "on-failure"]
    assert page.run("$('[name=restart]').value") == ""
