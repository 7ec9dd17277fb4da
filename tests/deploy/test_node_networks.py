"""The networks that the playbooks write into a hypervisor's configuration."""

import re

import pytest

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
