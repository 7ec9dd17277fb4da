import pytest

from fleet.model.errors import InvalidRequest
from fleet.model.networks.cluster_network import ClusterNetwork

BARE = ClusterNetwork(name="prod", node_network="lan", subnet="192.0.2.0/24")


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"range": "192.0.2.200-192.0.3.5"}, "192.0.3.5 is outside the subnet"),
        ({"range": "2001:db8::1-2001:db8::5"}, "outside the subnet"),
        ({"range": "192.0.2.1-192.0.2.255"}, "broadcast"),
        ({"range": "192.0.2.9-192.0.2.5"}, "ends before it begins"),
        ({"range": "192.0.2.1-2001:db8::5"}, "mixes"),
        ({"range": "192.0.2.1-9"}, "is not a range"),
        ({"range": "192.0.2.1-192.0.2.5", "subnet": None}, "needs a subnet"),
        ({"range": "2001:db8::-2001:db8::5", "subnet": "2001:db8::/64"}, "all routers"),
        ({"gateway": "192.0.3.1"}, "outside the subnet"),
        ({"gateway": "fe80::1"}, "outside the subnet"),
        ({"dns": ["192.0.2.0"]}, "subnet 192.0.2.0/24 itself"),
        ({"subnet": "192.0.2.5/24"}, "its subnet is 192.0.2.0/24"),
        ({"subnet": "192.0.2.0"}, "is not a subnet"),
        ({"subnet": "169.0.0.0/8"}, "link-local"),
        ({"second_subnet": "198.51.100.0/24"}, "are both IPv4"),
        ({"second_subnet": "fd00::/64", "subnet": None}, "needs a subnet"),
        ({"second_range": "fd00::1-fd00::5"}, "needs a second subnet"),
        ({"second_subnet": "fd00::/64", "second_gateway": "192.0.2.1"}, "outside the subnet fd00::/64"),
        ({"second_subnet": "fd00::/64", "second_range": "192.0.2.1-192.0.2.5"}, "outside the subnet fd00::/64"),
        ({"second_subnet": "fd00::/64", "range": "192.0.2.1-192.0.2.5"}, "fd00::/64 needs a range too"),
        ({"second_subnet": "fd00::/64", "second_range": "fd00::1-fd00::5"}, "192.0.2.0/24 needs a range too"),
        ({"exclude": ["192.0.2.250-192.0.3.5"]}, "is outside 192.0.2.0/24"),
        ({"exclude": ["fd00::5"]}, "is outside 192.0.2.0/24"),
        ({"exclude": ["192.0.2.0/28"]}, "neither an address nor a range"),
        ({"exclude": ["192.0.2.9-192.0.2.5"]}, "ends before it begins"),
        ({"exclude": ["192.0.2.9"], "subnet": None}, "needs a subnet"),
        ({"name": "a/b"}, "is not a name"),
    ],
)
def test_invalid_record_is_refused(fields, problem):
    with pytest.raises(InvalidRequest, match=problem):
        BARE.changed(fields)


def test_each_value_has_one_spelling():
    given = {"subnet": "FD00:0::/64", "range": "FD00::0A - fd00::0:ff", "namespaces": ["b", "a", "b"]}

    network = BARE.changed(given)

    assert (network.subnet, network.range, network.namespaces) == ("fd00::/64", "fd00::a-fd00::ff", ["a", "b"])


def test_exclusions_have_one_spelling():
    network = BARE.changed({"exclude": ["192.0.2.9 - 192.0.2.12", "192.0.2.5-192.0.2.5", "192.0.2.5"]})

    assert network.exclude == ["192.0.2.9-192.0.2.12", "192.0.2.5"]
