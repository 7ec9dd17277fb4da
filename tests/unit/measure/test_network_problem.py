"""The problem that a node reports, from copies of the kernel's files. tests/deploy has the real ones."""

import pytest

from fleet.measure.network_problem import read_network_problem, read_offline_networks
from fleet.model.networks.network import parse_networks


@pytest.fixture
def problem_with(tmp_path):
    def read(**bridges):
        for name, (alias, *ports) in bridges.items():
            (tmp_path / name / "brif").mkdir(parents=True)
            (tmp_path / name / "ifalias").write_text(alias and f"{alias}\n")
            for port in ports:
                (tmp_path / name / "brif" / port).mkdir()
        networks = parse_networks(",".join(["nat=libvirt:default", *(f"{name}=bridge:{name}" for name in bridges)]))
        return read_network_problem(networks, tmp_path, tmp_path / "firewall")

    return read


def test_connected_bridge_and_bridges_that_name_no_uplink_are_in_order(problem_with):
    assert problem_with(br0=("fleet uplink eno2", "eno2"), private=("",), own=("to the switch",)) is None


def test_guests_do_not_replace_the_uplink(problem_with, tmp_path):
    (tmp_path / "firewall").write_text("sf-firewall has failed\n")

    problem = problem_with(br0=("fleet uplink eno2", "vnet0"))

    assert problem == "the bridge br0 lacks its uplink eno2; sf-firewall has failed"


def test_many_vlans_are_counted(problem_with):
    problem = problem_with(**{f"trunk-{vlan}": (f"fleet uplink trunk.{vlan}",) for vlan in range(100, 400)})

    assert problem.endswith("trunk-102 lacks its uplink trunk.102; 300 bridges in all lack theirs")


@pytest.mark.parametrize(
    ("alias", "carriers", "is_offline"),
    [
        ("fleet uplink eno2", {"eno2": 1}, False),
        ("fleet uplink eno2", {"eno2": 0, "vnet0": 1}, True),
        ("fleet uplink eno2", {"vnet0": 1}, True),
        ("", {"eno2": 0, "vnet0": 1}, True),
        ("", {"eno2": 0, "eno3": 1}, False),
        ("", {"vnet0": 0}, False),
        ("", {}, False),
    ],
)
def test_network_is_offline_only_if_its_bridge_has_lost_its_uplinks(tmp_path, alias, carriers, is_offline):
    (tmp_path / "br0" / "brif").mkdir(parents=True)
    (tmp_path / "br0" / "ifalias").write_text(alias)
    for port, carrier in carriers.items():
        (tmp_path / "br0" / "brif" / port).mkdir()
        (tmp_path / port).mkdir()
        (tmp_path / port / "carrier").write_text(f"{carrier}\n")
        if port.startswith("eno"):
            (tmp_path / port / "device").mkdir()
    networks = parse_networks("lan=bridge:br0,nat=libvirt:br0,old=bridge:br0")

    assert read_offline_networks(networks, tmp_path) == (["lan", "old"] if is_offline else [])
