"""An instance's networks and filters change in place: under the real OpenTofu, with Ansible, and by command."""

import pytest

from fleet.client import Client
from tests.ansible.controller import Controller, task
from tests.provision import OPENTOFU, required
from tests.support.programs.preset_plane import NO_CACHE, preset_plane
from tests.terraform.workspace import Workspace, standing_provider

pytestmark = pytest.mark.system

NODE = {"name": "a", "cpu_threads": 8, "memory_mb": 16384, "disk_gb": 100}
FLOATING = 'floating_addresses = { prod = ["192.0.2.250"] }'
CONFIGURATION = f"""
resource "fleet_instance" "web" {{
  name      = "web"
  cpus      = 1
  memory_mb = 64
  networks  = ["prod"]
  {FLOATING}
}}
"""


@pytest.fixture
def access(tmp_path, redis_url):
    with preset_plane(tmp_path / "var", NO_CACHE, simulated=[NODE], redis_url=redis_url) as plane:
        yield {"FLEET_URL": plane.url, "FLEET_KEY_FILE": str(plane.state / "admin.key")}


@pytest.fixture
def client(access):
    with Client.from_env(environ=access) as client:
        client.networks.create("prod", node_network="lan", subnet="192.0.2.0/24", range="192.0.2.10-192.0.2.20")
        yield client


def shown(client):
    return [(one["network"], one["filtered"], one["floating"]) for one in client.instances.get("web").interfaces]


def test_with_opentofu(access, client, tmp_path):
    required(OPENTOFU)
    with standing_provider(access) as variable:
        tofu = Workspace(tmp_path, variable)
        tofu.write(CONFIGURATION)
        tofu.apply()
        assert shown(client) == [("lan", True, ["192.0.2.250"])]
        tofu.assert_no_change()

        client.instances.stop("web").wait()
        tofu.edit('["prod"]', '["prod", "dmz"]')
        tofu.edit(FLOATING, "filters = { prod = false }")
        assert tofu.apply() == {"fleet_instance.web": "update"}
        assert shown(client) == [("lan", False, []), ("dmz", False, [])]
        tofu.assert_no_change()

        client.instances.update("web", filters={"prod": True})
        assert tofu.apply() == {"fleet_instance.web": "update"}

        tofu.edit("filters = {", 'fixed_addresses = { prod = { dns = ["192.0.2.53"] } }\n  filters = {')
        assert tofu.apply() == {"fleet_instance.web": "update"}
        assert client.instances.get("web").interfaces[0]["dns"] == ["192.0.2.53"]
        tofu.assert_no_change()

        tofu.edit("dns = [", 'addresses = ["192.0.2.50/24"], dns = [')
        assert tofu.apply() == {"fleet_instance.web": "update"}
        assert client.instances.get("web").interfaces[0]["addresses"] == ["192.0.2.50/24"]
        tofu.assert_no_change()


def test_with_ansible_and_the_command(access, client, tmp_path):
    client.instances.create("web", cpus=1, memory_mb=64, networks=["dmz"]).wait()
    controller = Controller(tmp_path, **access)
    controller.run("fleet", "ansible", "install")
    wanted = {"name": "web", "networks": ["lan"], "floating_addresses": {"prod": ["192.0.2.250"]}}
    played = controller.play(
        {
            "failed": task("instance", **wanted),
            "changed": task("instance", state="stopped", **wanted),
            "ok": task("instance", **wanted),
        }
    )
    assert played.outcomes() == {name: name for name in ("failed", "changed", "ok")}, played.failures()
    assert shown(client) == [("lan", True, ["192.0.2.250"])]

    options = ["--network=prod", "--network=dmz,address=10.0.0.5/24", "--filter=dmz=on", "--floating=prod="]
    controller.run("fleet", "instance", "update", "web", *options, "--floating=dmz=10.0.0.6,10.0.0.7")
    assert shown(client) == [("lan", True, []), ("dmz", True, ["10.0.0.6", "10.0.0.7"])]


def test_address_changes_with_ansible_and_the_command(access, client, tmp_path):
    def addresses():
        (interface,) = client.instances.get("web").interfaces
        return interface["addresses"]

    client.instances.create("web", cpus=1, memory_mb=64, networks=["prod"]).wait()
    controller = Controller(tmp_path, **access)
    controller.run("fleet", "ansible", "install")
    wanted = {"name": "web", "fixed_addresses": {"prod": {"addresses": ["192.0.2.50/24"]}}}

    played = controller.play(
        {
            "failed": task("instance", **wanted),
            "changed": task("instance", state="stopped", **wanted),
            "ok": task("instance", **wanted),
        }
    )
    assert played.outcomes() == {name: name for name in ("failed", "changed", "ok")}, played.failures()
    assert addresses() == ["192.0.2.50/24"]
    controller.run("fleet", "instance", "update", "web", "--network", "prod,address=192.0.2.51/24")
    assert addresses() == ["192.0.2.51/24"]


def test_servers_change_with_ansible_and_the_command(access, client, tmp_path):
    def servers():
        (interface,) = client.instances.get("web").interfaces
        return interface["gateways"], interface["dns"]

    client.networks.update("prod", gateway="192.0.2.1", dns=["192.0.2.2"])
    named = {"addresses": ["192.0.2.50/24"]}
    client.instances.create("web", cpus=1, memory_mb=64, networks=["prod"], fixed_addresses={"prod": named}).wait()
    controller = Controller(tmp_path, **access)
    controller.run("fleet", "ansible", "install")
    change = task("instance", name="web", fixed_addresses={"prod": named | {"gateways": ["192.0.2.7"]}})

    played = controller.play({"change": change, "again": change})
    assert (played["change"]["changed"], played["again"]["changed"]) == (True, False)
    controller.run("fleet", "instance", "update", "web", "--network", "prod,dns=192.0.2.53")
    assert servers() == (["192.0.2.7"], ["192.0.2.53"])
    controller.run("fleet", "instance", "update", "web", "--network", "prod,gateway=,dns=")
    assert servers() == (["192.0.2.1"], ["192.0.2.2"])

    outside = {"prod": {"addresses": ["10.0.0.5/24"]}}
    created = client.instances.create("db", cpus=1, memory_mb=64, networks=["prod"], fixed_addresses=outside)
    assert "10.0.0.5 is outside 192.0.2.0/24" in created.warnings[0]
