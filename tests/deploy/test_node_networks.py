"""The networks that the playbooks write into a hypervisor's configuration."""

import pytest

from tests.deploy.rendering import render

pytestmark = pytest.mark.system

VLANS = {"trunk": {"port": "eno2", "ids": [20]}}
HAS_USER = {"found": ["user-network"]}
CASES = [
    ({}, ["NODE_NETWORKS='default=libvirt:default'"]),
    (HAS_USER, ["NODE_NETWORKS='default=user'"]),
    (HAS_USER | {"sf_bridges": {"br0": "eno3"}}, ["NODE_NETWORKS='br0=bridge:br0'"]),
    (
        {"sf_vlans": VLANS, "sf_node_networks": "lan=bridge:br0,dmz=bridge:br1", "sf_node_closed_networks": "dmz"},
        [
            "NODE_NETWORKS='lan=bridge:br0,dmz=bridge:br1,trunk-20=bridge:trunk-20'",
            "NODE_CLOSED_NETWORKS='dmz,trunk-20'",
        ],
    ),
]


def test_new_host_gets_nat_and_vlans_come_last_and_closed(tmp_path):
    wheel = tmp_path / "sf_fleet-1.0-py3-none-any.whl"
    wheel.touch()
    shared = {
        "sf_manage_hypervisor": True,
        "sf_found": {"stdout_lines": "{{ found | default([]) }}"},
        "sf_own_variables": ["sf_found"],
    }

    paths = render(tmp_path, wheel, [shared | values for values, _ in CASES])

    written = [[line for line in path.read_text().splitlines() if "_NETWORKS=" in line] for path in paths]
    assert written == [lines for _, lines in CASES]
