"""Which of a host's addresses a block needs."""

import json

import pytest

from fleet.storage.rbd import addresses

ROUTES = {"192.0.2.1": "192.0.2.11", "2001:db8::1": "2001:db8::11", "198.51.100.1": "198.51.100.11"}


def entry(address, prefixlen, *flags):
    family = "inet6" if ":" in address else "inet"
    return {"family": family, "local": address, "prefixlen": prefixlen, "scope": "global", **dict.fromkeys(flags, True)}


@pytest.fixture
def sources(tmp_path, monkeypatch):
    def read(options, *, entries=(), sockets="", routes=()):
        outputs = {"address": json.dumps([{"addr_info": entries}]), "route": json.dumps(routes), "ss": sockets}
        monkeypatch.setattr(addresses, "_routed_source", ROUTES.get)
        monkeypatch.setattr(
            addresses, "_output", lambda *words: next(outputs[word] for word in words if word in outputs)
        )
        (tmp_path / "conf").write_text(f"[global]\n{options}\n")
        return list(addresses.source_addresses(str(tmp_path / "conf")))

    return read


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("\tmon_host = [v2:192.0.2.1:3300/0,v1:192.0.2.1:6789/0] # 198.51.100.1", ["192.0.2.11"]),
        ("mon host = 192.0.2.1:6789, 2001:db8::1", ["192.0.2.11", "2001:db8::11"]),
        ("mon-host=[v2:[2001:db8::1]:3300/0]", ["2001:db8::11"]),
        ("mon_host = 192.0.2.1\npublic_network = 198.51.100.0/24", ["192.0.2.11", "198.51.100.11"]),
    ],
)
def test_each_route_to_ceph_gives_an_address(sources, options, expected):
    assert sources(options) == expected


def test_open_connection_keeps_its_address_unless_that_floats(sources):
    sockets = "0 0 203.0.113.5:4000 192.0.2.1:3300\n0 0 192.0.2.50:4000 192.0.2.1:3300\n"
    found = sources("mon_host = 192.0.2.1", entries=[entry("192.0.2.50", 24, "secondary")], sockets=sockets)
    assert found == ["192.0.2.11", "203.0.113.5"]


@pytest.mark.parametrize(("hosts", "cause"), [("", "no monitor"), ("192.0.2.9", "no route"), ("192.0.2.1", "floating")])
def test_host_that_cannot_be_blocked_says_why(sources, hosts, cause):
    with pytest.raises(OSError, match=cause):
        sources(f"mon_host = {hosts}", entries=[entry("192.0.2.10", 24), entry("192.0.2.11", 32)])


def test_routed_and_leased_host_addresses_do_not_float():
    ipv6 = [entry("2001:db8::1", 64), entry("2001:db8::2", 128, "dynamic"), entry("2001:db8::3", 128)]
    assert addresses.floating_addresses([{"addr_info": [entry("192.0.2.1", 32), *ipv6]}]) == {"2001:db8::3"}


@pytest.mark.parametrize("routes", [[], [{"dst": "default", "prefsrc": "2001:db8::11"}, {"dst": "2001:db8::/64"}]])
def test_one_of_two_ipv6_addresses_in_a_subnet_needs_a_fixed_source(sources, routes):
    with pytest.raises(OSError, match=r"2001:db8::11.*fixed `src`"):
        sources("mon_host = 2001:db8::1", entries=[entry("2001:db8::11", 64), entry("2001:db8::50", 64)], routes=routes)


@pytest.mark.parametrize(
    ("flags", "routes"), [([], [{"dst": "2001:db8::/64", "prefsrc": "2001:db8::11"}]), (["dynamic"], [])]
)
def test_fixed_or_autoconfigured_source_is_blocked_without_its_neighbour(sources, flags, routes):
    entries = [entry("2001:db8::11", 64, *flags), entry("2001:db8::50", 64)]
    sockets = "0 0 [2001:db8::50]:4000 [2001:db8::1]:3300\n"
    assert sources("mon_host = 2001:db8::1", entries=entries, routes=routes, sockets=sockets) == ["2001:db8::11"]


@pytest.mark.parametrize(
    ("monitor", "neighbour", "automatic_route"),
    [
        ("192.0.2.1", "203.0.113.5", {"dst": "192.0.2.0/24", "protocol": "kernel", "prefsrc": "192.0.2.11"}),
        ("2001:db8::1", "3fff::5", {"dst": "2001:d00::/24", "protocol": "kernel"}),
    ],
)
def test_added_address_that_is_alone_in_its_subnet_needs_a_fixed_source(sources, monitor, neighbour, automatic_route):
    source = ROUTES[monitor]
    entries = [entry(neighbour, 24), entry(source, 24)]
    fixed_route = {"dst": automatic_route["dst"], "prefsrc": source}

    with pytest.raises(OSError, match="may float"):
        sources(f"mon_host = {monitor}", entries=entries, routes=[automatic_route])
    assert sources(f"mon_host = {monitor}", entries=entries, routes=[automatic_route, fixed_route]) == [source]


def test_first_ipv4_address_of_an_interface_needs_no_fixed_source(sources):
    entries = [entry("192.0.2.11", 24), entry("203.0.113.5", 24)]
    assert sources("mon_host = 192.0.2.1", entries=entries) == ["192.0.2.11"]


def test_only_address_of_a_vrrp_interface_floats():
    interface = {"address": "00:00:5e:00:01:33", "addr_info": [entry("192.0.2.50", 24)]}
    assert addresses.floating_addresses([interface]) == {"192.0.2.50"}
