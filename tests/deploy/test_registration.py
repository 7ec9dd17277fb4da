"""The roll-out registers a node once, and says so when that leaves labels of the inventory without effect."""

import json
import re

import pytest
import yaml

from tests.deploy.roots import playbook

pytestmark = pytest.mark.system

REGISTERED = {"changed": {"rack": "a", "disk": "ssd"}, "extended": {"rack": "a", "by": "hand"}, "plain": {"by": "hand"}}
INVENTORY = {
    "changed": {"sf_node_labels": {"rack": "b", "disk": "ssd", "row": 7}},
    "extended": {"sf_node_labels": "rack=a"},
    "plain": {},
    "new": {"sf_node_labels": {"rack": "c"}},
}


def test_known_nodes_keep_their_labels_and_a_difference_is_reported(tmp_path):
    listing = {"items": [{"name": name, "labels": labels} for name, labels in REGISTERED.items()]}
    (tmp_path / "nodes.json").write_text(json.dumps(listing))
    fleet = f'if [ "$*" = "--json node list" ]; then cat {tmp_path}/nodes.json; else echo "$*" >> {tmp_path}/calls; fi'
    shared = {"ansible_connection": "local", "sf_node_arch": "amd64", "sf_control_host": "plain"}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"hypervisors": {"hosts": INVENTORY, "vars": shared}}))
    task = {"ansible.builtin.import_role": {"name": "sf", "tasks_from": "register"}}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([{"hosts": "all", "gather_facts": False, "tasks": [task]}]))
    values = {"sf_fleet": ["sh", "-c", fleet, "fleet"]}

    done = playbook(tmp_path / "play.yml", tmp_path / "hosts.yml", "-e", json.dumps(values))

    assert done.returncode == 0, done.output[-4000:]
    [call] = (tmp_path / "calls").read_text().splitlines()
    assert re.fullmatch(r"node register new .* --label=rack=c", call)
    advice = re.findall(r"fleet node update \S+(?: --label [\w=]+)*", " ".join(done.output.split()))
    assert advice == ["fleet node update changed --label rack=b --label row=7"]
