"""`fleet_network` and its instances under the real OpenTofu, against a cluster with a simulated node."""

import pytest

from fleet.client import Client
from tests.provision import OPENTOFU, required
from tests.support.programs.preset_plane import NO_CACHE, preset_plane
from tests.terraform.workspace import Workspace, standing_provider

pytestmark = pytest.mark.system

NODE = {"name": "a", "cpu_threads": 8, "memory_mb": 16384, "disk_gb": 100}
CONFIGURATION = """
resource "fleet_network" "prod" {
  name         = "prod"
  node_network = "trunk-20"
  subnet       = "2001:DB8:0::/64"
  gateway      = "2001:DB8::1"
  range        = "2001:db8::0010-2001:db8::20"

  second_subnet = "192.0.2.0/24"
  second_range  = "192.0.2.10 - 192.0.2.20"
  exclude       = ["192.0.2.10-192.0.2.10", "2001:DB8::1F"]
}

resource "fleet_instance" "web" {
  name      = "web"
  cpus      = 1
  memory_mb = 64
  networks  = [fleet_network.prod.name]
}

resource "fleet_instance" "db" {
  name            = "db"
  cpus            = 1
  memory_mb       = 64
  networks        = [fleet_network.prod.name]
  fixed_addresses = { prod = { addresses = ["2001:db8::5/64"] } }
}
"""


@pytest.fixture
def access(tmp_path, redis_url):
    required(OPENTOFU)
    with preset_plane(tmp_path / "var", NO_CACHE, simulated=[NODE], redis_url=redis_url) as plane:
        yield {"FLEET_URL": plane.url, "FLEET_KEY_FILE": str(plane.state / "admin.key")}


def test_other_spellings_and_the_name_of_the_node_network_are_no_drift(access, tmp_path):
    with standing_provider(access) as variable, Client.from_env(environ=access) as client:
        tofu = Workspace(tmp_path, variable)
        tofu.write(CONFIGURATION)
        tofu.apply()
        assert tofu.stored("web")["attributes"]["addresses"][0] == "2001:db8::10"
        assert client.networks.get("prod").exclude == ["192.0.2.10", "2001:db8::1f"]
        tofu.assert_no_change()
        tofu.succeed("plan", "-refresh-only", "-detailed-exitcode")

        client.networks.update("prod", filter=False)
        tofu.edit('gateway      = "2001:DB8::1"', 'namespaces = ["system"]')
        assert tofu.apply() == {"fleet_network.prod": "update"}
        network = client.networks.get("prod")
        assert (network.gateway, network.namespaces, network.filter) == (None, ["system"], True)

        tofu.succeed("state", "rm", "fleet_network.prod", "fleet_instance.db")
        assert "import 'ADDRESS' prod" in tofu.fail("apply", "-auto-approve").words
        tofu.succeed("import", "fleet_network.prod", "prod")
        tofu.succeed("import", "fleet_instance.db", "db")
        assert tofu.apply() == {"fleet_instance.db": "update"}
        tofu.assert_no_change()

        tofu.succeed("destroy", "-auto-approve")
        assert client.networks.list() == []


def test_running_guests_take_the_name_of_a_new_network_and_are_never_replaced(access, tmp_path):
    guests = CONFIGURATION[CONFIGURATION.index('resource "fleet_instance"') :]
    with standing_provider(access) as variable, Client.from_env(environ=access) as client:
        tofu = Workspace(tmp_path, variable)
        tofu.write(guests.replace("fleet_network.prod.name", '"trunk-20"').replace("prod =", "trunk-20 ="))
        tofu.apply()
        updates = {"fleet_instance.web": "update", "fleet_instance.db": "update"}

        tofu.write(CONFIGURATION)
        assert tofu.apply() == {"fleet_network.prod": "create", **updates}
        tofu.assert_no_change()

        tofu.edit("fleet_network.prod.name", '"dmz"')
        tofu.edit("prod =", "dmz =")
        assert "only a stopped guest" in tofu.fail("apply", "-auto-approve").words
        for name in ("web", "db"):
            client.instances.stop(name).wait()
        assert tofu.apply() == updates
        (interface,) = client.instances.get("db").interfaces
        assert (interface["network"], interface["addresses"]) == ("dmz", ["2001:db8::5/64"])
