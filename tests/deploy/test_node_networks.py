"""The networks that the playbooks write into a hypervisor's configuration."""

import json
import re
from pathlib import Path

import pytest
import yaml

from tests.deploy.rendering import inventory, render
from tests.deploy.roots import playbook

pytestmark = pytest.mark.system

VLANS = {"trunk": {"port": "eno2", "ids": [20]}}
CASES = [
    ({}, ["NODE_NETWORKS='default=libvirt:default'"]),
    ({"sf_bridges": {"br0": "eno3"}}, ["NODE_NETWORKS='br0=bridge:br0'"]),
    (
        {"sf_vlans": VLANS, "sf_node_networks": "lan=bridge:br0,dmz=bridge:br1", "sf_node_closed_networks": "dmz"},
        [
            "NODE_NETWORKS='lan=bridge:br0,dmz=bridge:br1,trunk-20=bridge:trunk-20'",
            "NODE_CLOSED_NETWORKS='dmz,trunk-20'",
        ],
    ),
]
CHOOSE = """
- hosts: all
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  environment: {PATH: "{{ playbook_dir }}:/usr/bin:/bin"}
  vars: {sf_manage_hypervisor: true, sf_found: {stdout_lines: "{{ found | default([]) }}"}}
  roles: [sf_defaults]
  tasks:
    - ansible.builtin.import_role: {name: sf_hypervisor, tasks_from: user_network}
- hosts: all
  gather_facts: false
  vars: {sf_manage_hypervisor: true}
  roles: [sf_defaults]
  tasks:
    - ansible.builtin.debug: {msg: "{{ inventory_hostname }} gets {{ sf_node_networks }}"}
"""
PREFLIGHT = Path(__file__).parents[2] / "deploy/ansible/roles/sf/tasks/preflight.yml"
TWO_NAMES = "lan=bridge:br0,old=bridge:br0"
NEW = {"ansible_connection": "local"}
HAS_NAT = NEW | {"found": ["networks"]}
HAS_USER = NEW | {"found": ["networks", "user-network"]}
DOWN = {"ansible_ssh_executable": "{{ playbook_dir }}/ssh"}


def test_new_host_gets_nat_and_vlans_come_last_and_closed(tmp_path):
    wheel = tmp_path / "sf_fleet-1.0-py3-none-any.whl"
    wheel.touch()
    shared = {"sf_manage_hypervisor": True}

    paths = render(tmp_path, wheel, [shared | values for values, _ in CASES])

    written = [[line for line in path.read_text().splitlines() if "_NETWORKS=" in line] for path in paths]
    assert written == [lines for _, lines in CASES]


@pytest.mark.parametrize(
    ("hosts", "limit", "networks"),
    [
        ([NEW, HAS_NAT], "all", ["libvirt:default", "libvirt:default"]),
        ([NEW, HAS_USER, HAS_NAT], "all", ["user", "user", "libvirt:default"]),
        ([HAS_USER | {"sf_bridges": {"br0": "eno3"}}], "all", ["bridge:br0"]),
        ([NEW, DOWN, HAS_USER], "host-0", ["user"]),
        ([NEW, HAS_NAT], "host-0", ["libvirt:default"]),
    ],
)
def test_new_host_follows_a_fleet_on_the_user_network(tmp_path, hosts, limit, networks):
    for program, exit_code in {"ssh": 255, "grep": 0 if HAS_USER in hosts else 1}.items():
        (tmp_path / program).write_text(f"#!/bin/sh\nexit {exit_code}\n")
        (tmp_path / program).chmod(0o755)
    (tmp_path / "choose.yml").write_text(CHOOSE)

    done = playbook(tmp_path / "choose.yml", inventory(tmp_path, hosts), "--limit", limit)

    assert done.returncode == 0, done.output
    assert [network for _, network in sorted(re.findall(r"(host-\d) gets \w+=(\S+)", done.output))] == networks


@pytest.mark.parametrize(
    ("namespaces", "installed", "has_api", "is_refused"),
    [
        (["shop"], "lan=bridge:br0", True, True),
        (["shop"], TWO_NAMES, True, False),
        (["shop"], "", False, False),
        ([], "lan=bridge:br0", True, False),
    ],
    ids=["new name", "name of an earlier run", "new fleet", "open network"],
)
def test_run_gives_a_restricted_bridge_no_second_name(tmp_path, namespaces, installed, has_api, is_refused):
    network = {"name": "prod", "node_network": "lan", "namespaces": namespaces, "range": None}
    if has_api:
        (tmp_path / "fleet").write_text(f"#!/bin/sh\necho '{json.dumps({'items': [network]})}'\n")
        (tmp_path / "fleet").chmod(0o755)
    tasks = yaml.safe_load(PREFLIGHT.read_text())
    [check] = [task for task in tasks if task.get("ansible.builtin.include_tasks") == "check_second_names.yml"]
    check["ansible.builtin.include_tasks"] = str(PREFLIGHT.with_name("check_second_names.yml"))
    play = {"hosts": "all", "gather_facts": False, "roles": ["sf_defaults"], "tasks": [check]}
    (tmp_path / "check.yml").write_text(json.dumps([play]))
    values = {
        "sf_fleet": [str(tmp_path / "fleet")],
        "sf_control_host": "host-0",
        "sf_manage_services": True,
        "sf_node_networks": TWO_NAMES,
        "sf_found": {"stdout_lines": [f"NODE_NETWORKS='{installed}'"]},
    }

    done = playbook(tmp_path / "check.yml", inventory(tmp_path, [NEW]), "--extra-vars", json.dumps(values))

    refusal = "old would be a second name for the bridge of lan, which network prod restricts"
    assert (done.returncode != 0, refusal in done.output) == (is_refused, is_refused), done.output
