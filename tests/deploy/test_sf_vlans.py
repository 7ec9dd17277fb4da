"""The checks of `sf_vlans`. tests/lab/test_networks.py creates the VLANs, which needs a kernel of its own."""

import runpy

import pytest

from tests.deploy.roots import PLAYBOOKS

plugin = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf_vlans.py"))
script = runpy.run_path(str(PLAYBOOKS / "roles/sf_hypervisor/files/sf-vlans"))

TRUNK = {"port": "eno2", "ids": [20]}
VLANS = plugin["parse_vlans"]({"trunk": TRUNK})
BRIDGE = {"linkinfo": {"info_kind": "bridge"}}
VLAN_20 = {"link": "eno2", "linkinfo": {"info_kind": "vlan", "info_data": {"id": 20}}}
OWN = {"group": script["GROUP"]}
LINKS = {"eno2": {}, "trunk-20": BRIDGE | OWN, "trunk.20": VLAN_20 | OWN | {"master": "trunk-20"}}


def inventory_faults(**changes):
    values = {
        "trunks": {"trunk": TRUNK},
        "bridges": {"br0": "eno3"},
        "networks": "lan=bridge:br0",
    }
    return plugin["vlan_faults"](**values | changes)


def host_faults(links):
    return [*script["port_faults"](VLANS, links), *script["clashes"](VLANS, links)]


def test_longest_name_and_id_fit_a_link():
    trunks = {"ten_chars_": {"port": "bond0", "ids": ["4093-4094", "1"]}}

    assert inventory_faults(trunks=trunks) == []
    bridges = [vlan["bridge"] for vlan in plugin["parse_vlans"](trunks)]
    assert bridges == ["ten_chars_-1", "ten_chars_-4093", "ten_chars_-4094"]


@pytest.mark.parametrize("entry", [0, 4095, -1, True, 2.5, "30-20", "20,21", None])
def test_bad_id_is_refused(entry):
    [fault] = inventory_faults(trunks={"trunk": TRUNK | {"ids": [entry]}})

    assert fault.startswith(f"trunk has the id {entry!r}")


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"trunks": [20]}, "accepted is a mapping"),
        ({"trunks": {"eleven_char": TRUNK}}, "up to 9 more"),
        ({"trunks": {"trunk": {"port": "eno2", "id": [20]}}}, "takes a port and a list of ids"),
        ({"trunks": {"trunk": TRUNK | {"port": "a b"}}}, "accepted is the name of an interface"),
        ({"trunks": {"trunk": TRUNK | {"ids": [20, "19-21"]}}}, "VLAN 20 of eno2 is listed twice"),
        ({"trunks": {"a": TRUNK, "b": TRUNK}}, "VLAN 20 of eno2 is listed twice"),
        ({"trunks": {"trunk": TRUNK | {"ids": ["1-4094"]}}}, "the host has more than"),
        ({"bridges": {"br0": "eno2"}}, "could send into every VLAN"),
        ({"trunks": {"trunk": TRUNK | {"port": "br0"}}}, "could send into every VLAN"),
        ({"bridges": {"trunk-20": ""}}, "trunk-20 is also in sf_bridges"),
        ({"networks": ""}, "cannot be the default network"),
        ({"networks": "lan=bridge:trunk-20"}, "remove lan from sf_node_networks"),
        ({"networks": "trunk-20=user"}, "remove trunk-20 from sf_node_networks"),
    ],
)
def test_bad_inventory_is_refused(changes, expected):
    [fault] = inventory_faults(**changes)

    assert expected in fault


@pytest.mark.parametrize(
    ("links", "expected"),
    [
        ({}, "no interface eno2"),
        ({"eno2": {"master": "br0"}, "br0": BRIDGE}, "whose guests could send into every VLAN"),
        ({"eno2": {"master": "bond0"}, "bond0": {}}, "belongs to bond0"),
        ({"eno2": BRIDGE}, "must be a network card or a bond"),
        ({"eno2": {}, "trunk-20": BRIDGE}, "trunk-20 exists already"),
        ({"eno2": {}, "storage": VLAN_20}, "the host uses VLAN 20 as storage"),
    ],
)
def test_unsuitable_host_is_refused(links, expected):
    [fault] = host_faults(links)

    assert expected in fault


def test_second_run_keeps_all_links():
    assert host_faults(LINKS) == []
    assert script["outdated"](VLANS, LINKS) == []


def test_vlan_keeps_its_bridge_on_another_port():
    moved = plugin["parse_vlans"]({"trunk": TRUNK | {"port": "bond0"}})

    assert script["outdated"](moved, LINKS) == ["trunk.20"]
    assert list(script["removal_faults"](moved, LINKS, {"trunk-20": "web"})) == []


def test_only_own_and_unused_links_are_removed():
    assert script["outdated"]([], LINKS | {"br0": BRIDGE}) == ["trunk-20", "trunk.20"]
    assert list(script["removal_faults"]([], LINKS, {"br0": "web"})) == []

    [stopped] = script["removal_faults"]([], LINKS, {"trunk-20": "web"})
    [arriving] = script["removal_faults"]([], LINKS | {"vnet3": {"master": "trunk-20"}}, {})

    assert "the guest web uses it" in stopped
    assert "vnet3 uses it" in arriving
