"""An instance's networks and filters change in place: under the real OpenTofu, with Ansible, and by command."""

import pytest

from fleet.client import Client
from fleet.trial.control_plane import LocalControlPlane
from tests.ansible.controller import Controller, task
from tests.provision import OPENTOFU, required
from tests.servers import free_port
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
    with LocalControlPlane(port=free_port(), state=tmp_path / "var", simulated=[NODE], redis_url=redis_url) as plane:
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
