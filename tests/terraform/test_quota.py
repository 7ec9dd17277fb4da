"""`fleet_quota` under the real OpenTofu."""

import pytest

from fleet.client import Client
from tests.provision import OPENTOFU, required
from tests.servers import free_port
from tests.support.programs.forking_plane import ForkingPlane
from tests.terraform.workspace import Workspace, standing_provider

pytestmark = pytest.mark.system


@pytest.fixture
def access(tmp_path_factory, redis_server):
    required(OPENTOFU)
    state = tmp_path_factory.mktemp("cluster") / "var"
    with ForkingPlane(port=free_port(), state=state, simulated=[], redis_url=redis_server.url()) as plane:
        yield {"FLEET_URL": plane.url, "FLEET_KEY_FILE": str(plane.state / "admin.key")}


def test_quota_is_imported_corrected_destroyed_and_created(access, tmp_path):
    with Client.from_env(environ=access) as admin, standing_provider(access) as provider:
        tofu = Workspace(tmp_path, provider)
        admin.namespaces.create("shop")
        admin.quotas.set("shop", limit_cpus=1, limit_disk_gb=5)
        tofu.write("""
            resource "fleet_quota" "shop" {
              namespace       = "shop"
              limit_cpus      = 0
              limit_resources = { gpus = 1, licence = null }
            }
        """)
        assert "has a quota already" in tofu.fail("apply", "-auto-approve").words
        tofu.succeed("import", "fleet_quota.shop", "shop")

        assert tofu.apply() == {"fleet_quota.shop": "update"}

        (quota,) = admin.quotas.list()
        assert (quota.limit_cpus, quota.limit_disk_gb, quota.limit_resources) == (0, None, {"gpus": 1})
        admin.quotas.unset("shop")
        assert tofu.apply() == {"fleet_quota.shop": "create"}
        tofu.assert_no_change()
        tofu.succeed("destroy", "-auto-approve")
        assert admin.quotas.find("shop") is None
