"""Networks with both IP versions, and addresses that are kept back."""

import pytest

from fleet.ledger.networks import addresses, allocation, changes, records
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.networks.cluster_network import RangeRoom
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.request import InstanceRequest
from fleet.services.explaining.shape_capacity import capacity
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.ledger.network_setup import PROD, THREE, address_of, define, host, remove, report, stored
from tests.support.services.placement_setup import context, create, created, refused

IPV6 = {"second_subnet": "2001:db8::/64", "second_gateway": "fe80::1", "second_range": "2001:db8::10-2001:db8::ff"}
NO_IPV6 = dict.fromkeys(IPV6)


@pytest.fixture
def ctx(db):
    ctx = context(db)
    host(ctx, "a", "lan")
    return ctx


def interface_of(ctx, made):
    (interface,) = interfaces_of(made.uuid, stored(ctx, made).request)
    return interface


def naming(address):
    return PROD | {"fixed_addresses": {"prod": {"addresses": [address]}}}


def test_new_interface_gets_an_address_and_the_gateway_of_both_subnets(db, ctx):
    define(ctx, **THREE, **IPV6)

    interface = interface_of(ctx, created(ctx, PROD))

    assert interface.addresses == ("192.0.2.10/24", "2001:db8::10/64")
    assert interface.gateways == ("192.0.2.1", "fe80::1")
    fleet_setup.assert_exact(db)


def test_freed_addresses_rest_in_both_ranges(db, ctx):
    define(ctx, **THREE, **IPV6)
    remove(ctx, created(ctx, PROD))
    addresses.remove_free(db)

    assert interface_of(ctx, created(ctx, PROD)).addresses == ("192.0.2.11/24", "2001:db8::11/64")


def test_full_second_range_refuses_and_takes_nothing_of_the_first(db, ctx):
    network = define(ctx, **THREE, **IPV6 | {"second_range": "2001:db8::10-2001:db8::10"})
    assert capacity(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **PROD)).summary()["fits"] == 1
    created(ctx, PROD)

    assert "the IPv6 range of network prod is full: 1 of 1" in refused(create(ctx, PROD)).detail
    assert allocation.room(db, network, network.subnets[:1]).used == 1
    named = interface_of(ctx, created(ctx, naming("2001:db8::5/64")))
    assert set(named.addresses) == {"192.0.2.11/24", "2001:db8::5/64"}


def test_second_subnet_can_come_later_and_stays_while_it_is_in_use(db, ctx):
    define(ctx, **THREE)
    earlier = created(ctx, PROD)
    changes.update(db, "prod", IPV6, by=FLEET)
    later = created(ctx, PROD, name="web")

    assert address_of(ctx, earlier) == "192.0.2.10"
    for change in (NO_IPV6, {"second_gateway": "2001:db8::10"}):
        with pytest.raises(Conflict, match="2001:db8::10 of tenant/web"):
            changes.update(db, "prod", change, by=FLEET)
    remove(ctx, later)
    changes.update(db, "prod", NO_IPV6, by=FLEET)


def test_excluded_addresses_are_skipped_until_the_exclusion_ends(db, ctx):
    network = define(ctx, **THREE, exclude=["192.0.2.10-192.0.2.11"])

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.12"
    assert allocation.room(db, network) == RangeRoom("prod", total=1, used=1)
    assert create(ctx, PROD).code == "range_full"
    changes.update(db, "prod", {"exclude": ["192.0.2.10"]}, by=FLEET)
    ctx.configuration.forget()
    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.11"


def test_huge_exclusion_is_not_walked_through(ctx):
    define(ctx, subnet="2001:db8::/48", range="2001:db8::1-2001:db8:0:2::", exclude=["2001:db8::1-2001:db8:0:1::"])

    assert address_of(ctx, created(ctx, PROD)) == "2001:db8:0:1::1"


def test_address_in_use_cannot_be_excluded(db, ctx):
    network = define(ctx, **THREE, **IPV6)
    created(ctx, PROD, name="web")
    created(ctx, naming("192.0.2.99/24"), name="named")

    for entry, holder in (("192.0.2.5-192.0.2.11", "web"), ("2001:db8::10", "web"), ("192.0.2.99", "named")):
        with pytest.raises(Conflict, match=rf"cannot exclude addresses that are in use: \S+ of tenant/{holder};"):
            changes.update(db, "prod", {"exclude": [entry]}, by=FLEET)
    assert records.on(db, "lan") == network


def test_new_network_cannot_exclude_the_address_of_an_earlier_guest(db, ctx):
    created(ctx, networks=["lan"], fixed_addresses={"lan": {"addresses": ["192.0.2.10/24"]}})

    with pytest.raises(Conflict, match="cannot exclude"):
        define(ctx, **THREE, exclude=["192.0.2.10"])
    assert records.on(db, "lan") is None


def test_excluded_address_can_be_named_or_leased_by_dhcp(db, ctx):
    report(ctx, created(ctx), addresses=("192.0.2.11",))
    define(ctx, **THREE, exclude=["192.0.2.10-192.0.2.11"])

    assert address_of(ctx, created(ctx, naming("192.0.2.10/24"))) == "192.0.2.10"
    changes.update(db, "prod", {"exclude": ["192.0.2.10-192.0.2.12"]}, by=FLEET)
