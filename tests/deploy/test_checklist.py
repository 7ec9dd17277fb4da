"""The inventories of the checklist and of its variant with separate hosts pass the playbooks' checks."""

import os
import re
import subprocess

import pytest
import yaml

from tests.deploy.roots import PLAYBOOKS, REPOSITORY, playbook
from tests.deploy.site import FAILOVER_GROUPS

PAGES = ("operator/checklist.md", "operator/separate-hosts.md")
CEPH_KEY = "AQC" + "d" * 35 + "=="
SECRETS = {
    "bmc.password": "of the BMC",
    "notify.url": "mailtos://fleet:password@smtp.example.org?to=ops@example.org\n",
    "fleet.conf": "[global]\nfsid = 0b1d3c1e-7a52-4f0e-9c11-5d1f6a2b3c4d\nmon_host = 192.0.2.1\n",
    "fleet.keyring": f"[client.fleet]\nkey = {CEPH_KEY}\n",
    "fleet-blocklist.keyring": f"[client.fleet-blocklist]\nkey = {CEPH_KEY.replace('d', 'e')}\n",
}


def inventory_of(page, home):
    """Run the block of the page that writes the inventory."""
    blocks = re.findall(r"(?ms)^```sh\n(.*?)^```", (REPOSITORY / "docs" / page).read_text())
    [block] = [block for block in blocks if "<<END" in block]
    without_logins = "ssh() { :; }"
    subprocess.run(["bash", "-ec", f"{without_logins}\n{block}"], env=os.environ | {"HOME": str(home)}, check=True)
    return yaml.safe_load((home / "fleet-site/hosts.yml").read_text())


@pytest.fixture
def home(tmp_path):
    """As the installation guide and the checklist's first step leave it."""
    (tmp_path / "fleet-site/secrets").mkdir(parents=True)
    (tmp_path / "fleet-site/sf_fleet-1.0-py3-none-any.whl").touch()
    for name, text in SECRETS.items():
        (tmp_path / "fleet-site/secrets" / name).write_text(text)
    return tmp_path


def test_separate_control_plane_is_that_of_the_soak_test(home):
    inventory = inventory_of("operator/separate-hosts.md", home)

    assert {group: " ".join(inventory[group]["hosts"]) for group in FAILOVER_GROUPS} == FAILOVER_GROUPS
    assert inventory["hypervisors"]["hosts"].keys().isdisjoint(inventory["mariadb"]["hosts"])


@pytest.mark.parametrize("page", PAGES)
def test_inventory_continues_that_of_the_installation_guide(home, page):
    """The playbooks refuse another id for `sf`, and running guests need their network."""
    first = inventory_of("tutorials/install.md", home)
    second = inventory_of(page, home)

    for name, values in first["all"]["hosts"].items():
        assert values.items() <= second["all"]["hosts"][name].items()
    assert first["all"]["vars"]["sf_user_id"] == second["all"]["vars"]["sf_user_id"]
    assert first["hypervisors"]["vars"]["sf_node_networks"] in second["hypervisors"]["vars"]["sf_node_networks"]


@pytest.mark.system
@pytest.mark.parametrize("page", PAGES)
def test_inventory_passes_the_checks_of_the_playbooks(home, page):
    inventory = inventory_of(page, home)
    [play] = yaml.safe_load((PLAYBOOKS / "_check.yml").read_text())
    play["tasks"] = [task for task in play["tasks"] if task["ansible.builtin.import_role"]["tasks_from"] == "check"]
    (home / "play.yml").write_text(yaml.safe_dump([play]))
    unreachable = ("-e", "ansible_connection=enter", "-e", "ansible_enter=false")

    done = playbook(home / "play.yml", home / "fleet-site/hosts.yml", *unreachable)

    assert done.returncode == 0, done.output[-4000:]
    assert all(done.counts(host)["ok"] >= 3 for host in inventory["all"]["hosts"])
