"""What an interface takes from its cluster network."""

import pytest

from fleet.model.networks.cluster_network import ClusterNetwork
from fleet.model.networks.inheritance import outside_warnings, with_present_settings
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.networks.network_access import with_interface
from fleet.model.request import InstanceRequest, parse_stored_request

PROD = ClusterNetwork(
    name="prod",
    node_network="lan",
    subnet="192.0.2.0/24",
    gateway="192.0.2.1",
    second_subnet="2001:db8::/64",
    second_gateway="fe80::1",
    dns=["192.0.2.2"],
)
RANGED = PROD.changed({"range": "192.0.2.10-192.0.2.20", "second_range": "2001:db8::10-2001:db8::20"})


def joined(network, automatic=(), **named):
    request = InstanceRequest(cpus=1, memory_mb=64, networks=["lan"], fixed_addresses={"lan": named})
    return parse_stored_request(with_interface(request, network, automatic).stored())


def interface_of(request):
    (interface,) = interfaces_of("uuid", request.stored())
    return interface


@pytest.mark.parametrize(
    ("named", "gateways", "dns"),
    [
        ({"addresses": ["192.0.2.50/24"]}, {"192.0.2.1"}, {"192.0.2.2"}),
        ({"addresses": ["2001:db8::50/64"]}, {"fe80::1"}, {"192.0.2.2"}),
        ({"addresses": ["192.0.2.50/24", "2001:db8:9::50/64"]}, {"192.0.2.1"}, {"192.0.2.2"}),
        ({"addresses": ["192.0.2.50/24"], "gateways": ["192.0.2.9"]}, {"192.0.2.9"}, {"192.0.2.2"}),
        ({"addresses": ["192.0.2.50/24"], "dns": ["192.0.2.9"]}, {"192.0.2.1"}, {"192.0.2.9"}),
        ({"addresses": ["192.0.2.1/24"]}, set(), {"192.0.2.2"}),  # the router itself
        ({"addresses": ["198.51.100.50/24"]}, set(), set()),
    ],
)
def test_named_address_inherits_by_ip_version(named, gateways, dns):
    interface = interface_of(joined(PROD, **named))

    assert (set(interface.gateways), set(interface.dns), interface.filtered) == (gateways, dns, False)


def test_named_and_automatic_address_get_both_gateways():
    interface = interface_of(joined(RANGED, ["2001:db8::10"], addresses=["192.0.2.50/24"]))

    assert set(interface.gateways) == {"192.0.2.1", "fe80::1"}


def test_address_that_comes_with_everything_stores_nothing_new():
    assert not joined(PROD, addresses=["192.0.2.50/24"], gateways=["192.0.2.9"], dns=["192.0.2.9"]).interfaces


def test_address_that_an_earlier_release_has_named_gets_no_default_route():
    stored = joined(PROD, addresses=["192.0.2.50/24"]).stored() | {"interfaces": {"lan": {"filtered": True}}}

    assert with_present_settings(parse_stored_request(stored), {"lan": RANGED}).stored() == stored


def test_automatic_address_follows_a_wider_subnet_and_a_gateway_that_is_gone():
    wider = RANGED.changed({"subnet": "192.0.2.0/23", "gateway": "192.0.3.1", "second_gateway": None, "dns": []})

    interface = interface_of(with_present_settings(joined(RANGED, ["192.0.2.10", "2001:db8::10"]), {"lan": wider}))

    assert interface.addresses == ("192.0.2.10/23", "2001:db8::10/64")
    assert (interface.gateways, interface.dns) == (("192.0.3.1",), ())


def test_only_an_address_outside_the_subnets_gets_a_warning():
    named = joined(PROD, addresses=["192.0.2.50/24", "198.51.100.50/24"]).fixed_addresses["lan"]

    for name in ("prod", "lan"):
        (warning,) = outside_warnings({name: named}, {"lan": PROD})
        assert warning.startswith("198.51.100.50 is outside 192.0.2.0/24 and 2001:db8::/64")
    assert not outside_warnings({"lan": named}, {"lan": ClusterNetwork(name="prod", node_network="lan")})
