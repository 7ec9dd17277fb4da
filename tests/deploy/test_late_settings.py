"""A setting that names what the nodes get only later in the run."""

import json

import pytest

from tests.deploy.rendering import inventory
from tests.deploy.roots import playbook

pytestmark = pytest.mark.system

OWN_PLAYBOOK = "- {hosts: all, gather_facts: false, roles: [sf_api]}"
REFUSED = {"item": ["NEW_DISKS_POOL", "fast"], "rc": 1, "stderr": "no node has it"}


def test_role_of_the_api_warns_and_lets_the_playbook_reach_the_nodes(tmp_path):
    (tmp_path / "own.yml").write_text(OWN_PLAYBOOK)
    hosts = inventory(tmp_path, [{}], ["control"], ansible_connection="local")
    values = json.dumps({"sf_set": {"results": [REFUSED]}})

    done = playbook(tmp_path / "own.yml", hosts, "--check", "--start-at-task", "Name the settings*", "-e", values)

    assert done.returncode == 0, done.output
    assert "WARNING: NEW_DISKS_POOL is not set" in done.output
