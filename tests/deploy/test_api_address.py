"""The checks of `sf_api_address`. tests/soak/test_three_hosts.py runs keepalived."""

import runpy

import pytest

from tests.deploy.roots import PLAYBOOKS

faults = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf_api_address.py"))["api_address_faults"]
network = runpy.run_path(str(PLAYBOOKS / "roles/sf_keepalived/files/find_network.py"))["network"]

ADDRESSES = {"c1": "192.0.2.10", "c2": "192.0.2.11"}
FIRST = {"inventory_hostname": "c1", "sf_api_address": "192.0.2.100"}
INTERFACES = [
    {
        "ifname": "eth0",
        "addr_info": [{"local": "192.0.2.10", "prefixlen": 24}, {"local": "192.0.2.100", "prefixlen": 32}],
    },
    {"ifname": "eth1", "addr_info": [{"local": "198.51.100.10", "prefixlen": 24}]},
    {"ifname": "eth2", "addr_info": [{"local": "2001:db8::10", "prefixlen": 64}]},
]


@pytest.mark.parametrize(
    ("address", "fault"),
    [
        ("192.0.2.100/24", "without a prefix length"),
        ("fleet.example", "accepted is an IP address"),
        (None, "accepted is an IP address"),
        ("127.0.0.2", "accepted is a free address"),
        ("192.0.2.11", "is the address of c2"),
        ("2001:db8::100", "set sf_api_host to '::'"),
    ],
)
def test_inventory_with_an_unfit_address_is_refused(address, fault):
    host = FIRST | {"sf_api_address": address}

    [found] = faults(host, host, ADDRESSES, "0.0.0.0")

    assert fault in found


@pytest.mark.parametrize(("name", "value"), [("sf_api_address", ""), ("sf_api_port", 13001), ("sf_api_router_id", 7)])
def test_control_hosts_must_agree(name, value):
    [found] = faults(FIRST | {"inventory_hostname": "c2", name: value}, FIRST, ADDRESSES, "0.0.0.0")

    assert found.startswith(f"c2: {name} differs from that of c1")


def test_ports_may_differ_without_a_floating_address():
    assert faults({"sf_api_port": 13001}, {}, ADDRESSES, "") == []


@pytest.mark.parametrize(
    ("address", "own", "expected"),
    [
        ("192.0.2.100", "192.0.2.10", ("192.0.2.100/32", "eth0", "eth0")),
        ("198.51.100.100", "192.0.2.10", ("198.51.100.100/32", "eth1", "eth0")),
        ("2001:db8::100", "2001:db8::10", ("2001:db8::100/128", "eth2", "eth2")),
    ],
)
def test_address_goes_to_the_interface_of_its_subnet(address, own, expected):
    found = network(INTERFACES, address, own)

    assert (found["address"], found["device"], found["source_device"]) == expected


@pytest.mark.parametrize(
    ("address", "own", "refusal"),
    [
        ("203.0.113.1", "192.0.2.10", "is in no subnet"),
        ("198.51.100.10", "192.0.2.10", "eth1 has 198.51.100.10/24"),
        ("192.0.2.255", "192.0.2.10", "is not a free address"),
        ("192.0.2.100", "203.0.113.1", "none has 203.0.113.1"),
        ("192.0.2.100", "127.0.1.1", "needs an IPv4 address"),
    ],
)
def test_host_refuses_an_address_that_cannot_work(address, own, refusal):
    with pytest.raises(SystemExit, match=refusal):
        network(INTERFACES, address, own)
