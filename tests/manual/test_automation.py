"""Follow docs/tutorials/automation.md and the pages of its tools, with a wheel's `fleet run` and real guests."""

import os
import re
import shutil
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from fleet.client import Client
from tests.hypervisor.conftest import host_packages
from tests.hypervisor.image_files import qcow2
from tests.manual import pages, workstation
from tests.provision import OPENTOFU, required
from tests.servers import wait_until
from tests.support.programs import outside_tools

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]

__all__ = ["host_packages"]

PAGE = "automation.md"
REAL_NODES = {"host-a", "host-b"}
TEST_STAGE = {"stage": "test"}
LIVE_STAGE = {"stage": "live"}
WAIT_SECONDS_MAX = 240


@pytest.fixture(scope="module")
def home(host_packages):
    """Its path is short, because SSH and libvirt put sockets below it."""
    with tempfile.TemporaryDirectory(prefix="fleet-home-", dir="/tmp") as name:
        folder = Path(name)
        (folder / ".cache/fleet").mkdir(parents=True)
        (folder / ".cache/fleet/packages").symlink_to(host_packages.parent)
        (folder / "bin").mkdir()
        (folder / "bin/tofu").symlink_to(required(OPENTOFU).path)
        (folder / "sf").symlink_to(outside_tools.bin_folder("shakenfist-client").parent)
        workstation.create_ssh_key(folder, folder / "bin")
        workstation.install_wheel(folder / "fleet-venv")
        yield folder
    if sys.pycache_prefix:
        shutil.rmtree(f"{sys.pycache_prefix}{folder}", ignore_errors=True)


@pytest.fixture(scope="module")
def environment(home):
    return {
        "HOME": str(home),
        "PATH": f"{home / 'bin'}{os.pathsep}{workstation.SYSTEM_PATH}",
        "LC_ALL": "C.UTF-8",
        "PYTHONPYCACHEPREFIX": sys.pycache_prefix or "",
        "TF_CLI_ARGS": "-no-color",
    }


@pytest.fixture(scope="module")
def trial(home, environment):
    with workstation.running_trial(home / "fleet-venv/bin/fleet", home, environment):
        yield


@pytest.fixture
def terminal(home, environment, trial):
    _, second_terminal = pages.steps(pages.section(PAGE, "Prepare"))
    opened = workstation.Terminal(home, environment)
    opened.follow(second_terminal)
    yield opened
    shutil.rmtree(home / "fleet-automation")


@pytest.fixture
def admin(terminal):
    """It leaves the cluster empty and open, so that one failure causes no other."""
    key = Path(terminal.environment["FLEET_KEY_FILE"]).read_text().strip()
    with Client(terminal.environment["FLEET_URL"], key=key) as client:
        yield client
        for node in REAL_NODES:
            client.nodes.uncordon(node)
        for instance in client.instances.list():
            client.instances.delete(instance).wait()


@dataclass(kw_only=True)
class Walk:
    """What the steps have printed."""

    created: str
    tagged: str
    again: str
    uuid: str
    first_node: str
    second_node: str


def walk_through(heading, terminal, admin, first_tags=TEST_STAGE, second_tags=LIVE_STAGE):
    """Follow the six steps of a tool, and check the cluster after each."""
    prepare, create, tag, drain, repeat, delete = pages.steps(pages.section(PAGE, heading))
    terminal.follow(prepare)

    created = terminal.follow(create)
    web = admin.instances.get("web")
    assert (web.state, web.tags) == ("running", first_tags)
    assert web.node in REAL_NODES
    wait_until(
        lambda: "FLEET-UP" in admin.instances.console(web).content,
        seconds=WAIT_SECONDS_MAX,
        what="the guest's boot",
        poll_seconds=0.5,
    )

    tagged = terminal.follow(tag)
    assert admin.instances.get(web).tags == second_tags

    terminal.follow(drain)
    (other_node,) = REAL_NODES - {web.node}
    assert admin.instances.get(web).node == other_node
    assert admin.nodes.get(web.node).scheduling == "enabled"

    again = terminal.follow(repeat)
    (found,) = admin.instances.list()
    assert (found.uuid, found.state, found.node, found.tags) == (web.uuid, "running", other_node, second_tags)
    assert {operation.kind for operation in admin.operations.list(instance=web)} == {"create", "migrate", "clean"}
    assert [event.message for event in admin.instances.events(web)].count("instance updated") == 1

    terminal.follow(delete)
    assert admin.instances.get(web).state == "deleted"
    return Walk(created=created, tagged=tagged, again=again, uuid=web.uuid, first_node=web.node, second_node=other_node)


def changes_by_host(output):
    """Read Ansible's recap."""
    return {host: int(count) for host, count in re.findall(r"(?m)^(\S+) +: ok=\d+ +changed=(\d+)", output)}


def test_python(terminal, admin, home):
    assert terminal.type("python -c 'import fleet; print(fleet.__file__)'").startswith(str(home))

    walk = walk_through("Python", terminal, admin)

    assert walk.created == f"created on {walk.first_node}\n"
    assert walk.again == "no change\n"


@pytest.mark.soak
def test_ansible(terminal, admin):
    walk = walk_through("Ansible", terminal, admin)

    assert f"web answers on {walk.first_node}" in walk.created
    assert re.search(r"(?m)^\+.*stage.*live", walk.tagged), walk.tagged
    assert changes_by_host(walk.again) == {"localhost": 0, "web": 0}
    assert f"web answers on {walk.second_node}" in walk.again


@pytest.mark.soak
def test_opentofu(terminal, admin):
    walk = walk_through("Terraform and OpenTofu", terminal, admin)

    assert "0 added, 1 changed, 0 destroyed" in walk.tagged
    assert "No changes" in walk.again


@pytest.mark.soak
def test_shakenfist_client(terminal, admin):
    walk = walk_through("Shaken Fist client", terminal, admin, first_tags={"test": ""}, second_tags={"live": ""})

    assert re.search(rf"(?m)^uuid +: {walk.uuid}$", walk.again), walk.again
    assert re.search(rf"(?m)^node +: {walk.second_node}$", walk.again), walk.again


def test_ansible_page(terminal, admin):
    prepare, *_ = pages.steps(pages.section(PAGE, "Ansible"))
    terminal.follow(prepare)
    (key_task,) = pages.blocks(pages.section("ansible.md", "Creating a key"))
    (terminal.folder / "key.yml").write_text(key_task.code)
    admin.namespaces.create("shop")

    with_key = terminal.type("ansible localhost -m import_tasks -a key.yml -vvv")

    secret = terminal.type("cat ~/shop.key").strip()
    assert secret not in with_key
    with Client(terminal.environment["FLEET_URL"], "shop", secret) as shop:
        assert shop.instances.list() == []


def test_terraform_page(terminal, admin):
    """Its guests are too large for the real nodes of a small machine, and their image is an empty disk."""
    for node in REAL_NODES:
        admin.nodes.cordon(node)
    (terminal.folder / "debian-13-generic-amd64.qcow2").write_bytes(qcow2())
    terminal.follow(pages.blocks(pages.section("terraform.md", "Terraform and OpenTofu")))

    terminal.type("tofu init && tofu apply -auto-approve")

    images = {instance.name: instance.image for instance in admin.instances.list(state="running")}
    assert images == {"web-0": "debian", "web-1": "debian"}


def test_shakenfist_page(terminal, admin):
    prepare, create, *_ = pages.steps(pages.section(PAGE, "Shaken Fist client"))
    (connect,) = pages.blocks(pages.section("shakenfist.md", "Connect"))
    (affinity,) = pages.blocks(pages.section("shakenfist.md", "Tags and affinity"))
    terminal.follow(prepare)
    terminal.type('cp "$FLEET_KEY_FILE" admin.key; unset SHAKENFIST_API_URL SHAKENFIST_NAMESPACE SHAKENFIST_KEY')
    terminal.type(connect.code.replace("https://HOST:13000", "$FLEET_URL"))

    terminal.follow(create)
    terminal.type("sf-client node list; sf-client instance consoledata web")
    terminal.follow([affinity])
    web = admin.instances.get("web")
    terminal.type("sf-client instance delete web")

    assert web.tags == {"web": "", "tier": "front"}
    assert admin.instances.get("cache").node == web.node
    assert admin.instances.get(web).state in {"deleting", "deleted"}
