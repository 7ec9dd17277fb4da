"""`fleet network`."""

import pytest

from tests.support.api.cli_setup import created
from tests.support.api.served import served_on
from tests.support.services.network_nodes import add_network_node


@pytest.fixture(scope="module")
def served(request, tmp_path_factory):
    with served_on(request, tmp_path_factory.mktemp("served"), workers=1) as running:
        add_network_node(running, "n1")
        yield running


@pytest.fixture
def network(fleet):
    def run(line, code=0):
        ended = fleet("network", *line.split())
        assert ended.code == code, ended
        return ended

    return run


def test_guest_gets_an_address_and_an_older_one_is_listed_as_unfiltered(fleet, network):
    old = created(fleet, "--network", "trunk-20", name="old")["uuid"]

    made = network("create prod --on trunk-20 --subnet 192.0.2.0/24 --range 192.0.2.50-192.0.2.59")
    new = created(fleet, "--network", "prod", name="new")["uuid"]

    assert "unfiltered" in made.err
    shown = network("show prod").out
    assert (old in shown, new in shown) == (True, False)
    assert network("show trunk-20").out == shown
    assert new in network("interfaces trunk-20 --json").out
    assert "--on trunk-22" in network("show trunk-22", 1).err
    assert "prod,trunk-20,192.0.2.0/24,192.0.2.50-192.0.2.59,1,9," in network("list --csv").out
    assert "192.0.2.50-192.0.2.59" in network("list").out
    [interface] = network("interfaces prod --filtered --json").json["items"]
    assert interface["addresses"] == ["192.0.2.50"]
    assert "192.0.2.50" in fleet("instance", "list", "--name", "new").out
    assert "in use" in network("delete prod", 1).err


def test_update_changes_only_what_it_names(fleet, network):
    fleet("namespace", "create", "shop")
    network("create back --on trunk-21 --subnet 2001:db8::/64 --gateway 2001:db8::1 --namespace shop --no-filter")

    changed = network("update back --dns 2001:db8::2 --clear gateway --json").json

    assert [changed[name] for name in ("gateway", "dns", "namespaces", "filter")] == [
        None,
        ["2001:db8::2"],
        ["shop"],
        False,
    ]
    assert fleet("network", "update", "back", "--namespace", "").code == 1
    assert "nothing to change" in network("update back", 2).err
    assert "did you mean namespaces" in network("update back --clear namespace", 2).err
    assert "cannot be combined" in network("update back --clear dns --dns 2001:db8::2", 2).err
    assert "every namespace can now join trunk-21" in network("delete back").err
    assert "no such network: back" in network("show back", 1).err


def test_repeated_options_make_a_network_with_both_ip_versions(fleet, network):
    ipv4 = "--subnet 198.51.100.0/24 --range 198.51.100.10-198.51.100.20"
    ipv6 = "--subnet 2001:db8::/64 --range 2001:db8::10-2001:db8::20"
    assert "one subnet of each IP version" in network(f"create both --on trunk-21 {ipv4} --subnet 10.0.0.0/8", 2).err

    network(f"create both --on trunk-21 {ipv4} {ipv6} --exclude 198.51.100.10-198.51.100.12 --exclude 2001:db8::10")
    created(fleet, "--network", "both", name="dual")

    assert "2001:db8::/64" in network("list").out
    [interface] = network("interfaces both --json").json["items"]
    assert interface["addresses"] == ["198.51.100.13", "2001:db8::11"]
    assert "2001:db8::/64" in network("list").out
    assert "2001:db8::11 of " in network("update both --exclude 2001:db8::11", 1).err
    assert "in use" in network("update both --clear ipv6", 1).err
    changed = network("update both --range 2001:db8::10-2001:db8::ff --clear exclude --json").json
    assert (changed["range"], changed["second_range"]) == ("198.51.100.10-198.51.100.20", "2001:db8::10-2001:db8::ff")
    assert (changed["exclude"], changed["addresses_free"]) == ([], 10)
