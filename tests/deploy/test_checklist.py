"""The inventory of docs/operator/checklist.md passes the playbooks' checks, and has the layout of the soak test."""

import os
import re
import subprocess

import pytest
import yaml

from tests.deploy.roots import PLAYBOOKS, REPOSITORY, playbook
from tests.deploy.site import FAILOVER_GROUPS


def inventory_of(page, home):
    """Run the block of the page that writes the inventory."""
    blocks = re.findall(r"(?ms)^```sh\n(.*?)^```", (REPOSITORY / "docs" / page).read_text())
    [block] = [block for block in blocks if "<<END" in block]
    without_logins = "ssh() { :; }"
    subprocess.run(["bash", "-ec", f"{without_logins}\n{block}"], env=os.environ | {"HOME": str(home)}, check=True)
    return yaml.safe_load((home / "fleet-site/hosts.yml").read_text())


@pytest.fixture
def home(tmp_path):
    """As the installation guide leaves it."""
    (tmp_path / "fleet-site/secrets").mkdir(parents=True)
    (tmp_path / "fleet-site/sf_fleet-1.0-py3-none-any.whl").touch()
    return tmp_path


def test_control_plane_is_that_of_the_soak_test(home):
    inventory = inventory_of("operator/checklist.md", home)

    assert {group: " ".join(inventory[group]["hosts"]) for group in FAILOVER_GROUPS} == FAILOVER_GROUPS
    assert inventory["hypervisors"]["hosts"].keys().isdisjoint(inventory["mariadb"]["hosts"])


def test_inventory_continues_that_of_the_installation_guide(home):
    """The playbooks refuse another id for `sf`, and running guests need their network."""
    first = inventory_of("tutorials/install.md", home)
    second = inventory_of("operator/checklist.md", home)

    assert first["all"]["hosts"].items() <= second["all"]["hosts"].items()
    assert first["all"]["vars"]["sf_user_id"] == second["all"]["vars"]["sf_user_id"]
    assert first["hypervisors"]["vars"]["sf_node_networks"] in second["hypervisors"]["vars"]["sf_node_networks"]


@pytest.mark.system
def test_inventory_passes_the_checks_of_the_playbooks(home):
    inventory_of("operator/checklist.md", home)
    [play] = yaml.safe_load((PLAYBOOKS / "_check.yml").read_text())
    play["tasks"] = [task for task in play["tasks"] if task["ansible.builtin.import_role"]["tasks_from"] == "check"]
    (home / "play.yml").write_text(yaml.safe_dump([play]))
    unreachable = ("-e", "ansible_connection=enter", "-e", "ansible_enter=false")

    done = playbook(home / "play.yml", home / "fleet-site/hosts.yml", *unreachable)

    assert done.returncode == 0, done.output[-4000:]
    assert all(done.counts(host)["ok"] >= 3 for host in ("c1", "c2", "c3", "h1", "h2"))
