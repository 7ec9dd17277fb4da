"""A record and the guests that were there before it."""

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.checks import address_list
from fleet.ledger.networks import allocation, changes, members, records
from fleet.ledger.plan import Plan
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from tests.support.ledger import fleet_setup
from tests.support.ledger.network_setup import PROD, THREE, address_of, define, host, remove, report
from tests.support.services.placement_setup import context, create, created


@pytest.fixture
def ctx(db):
    ctx = context(db)
    host(ctx, "a", "lan", "dmz")
    return ctx


def test_earlier_interfaces_are_listed_and_keep_their_addresses(db, ctx):
    created(ctx, name="named", networks=["lan"], fixed_addresses={"lan": {"addresses": ["192.0.2.10/24"]}})
    report(ctx, created(ctx, name="dhcp"), addresses=("192.0.2.11", "172.17.0.1"))
    report(ctx, created(ctx, name="elsewhere"), addresses=("192.0.2.12",), networks=("dmz",))

    network = define(ctx, **THREE)

    listed = {member.name: (member.addresses, member.interface.filtered) for member in members.of(db, network)}
    assert listed == {"named": (["192.0.2.10"], False), "dhcp": (["192.0.2.11"], False)}
    new = created(ctx, PROD)
    assert address_of(ctx, new) == "192.0.2.12"
    remove(ctx, new)
    changes.delete(db, "prod", by=FLEET)
    assert allocation.room(db, network).used == 1


def test_only_the_last_reported_address_of_an_unfiltered_guest_is_held(db, ctx):
    old = created(ctx)
    network = define(ctx, **THREE)
    for reported in (("192.0.2.11",), ("192.0.2.10",), ()):
        report(ctx, old, addresses=reported)

    new = created(ctx)
    report(ctx, new, addresses=("192.0.2.12",))

    assert address_of(ctx, new) == "192.0.2.11"
    assert allocation.room(db, network).free == 1


def test_addresses_in_use_keep_the_range_and_the_record(db, ctx):
    network = define(ctx, **THREE)
    created(ctx, PROD, name="web")

    for change in ({"range": "192.0.2.11-192.0.2.12"}, {"range": None}, {"gateway": "192.0.2.10"}):
        with pytest.raises(Conflict, match=r"192\.0\.2\.10 of tenant/web"):
            changes.update(db, "prod", change, by=FLEET)
    with pytest.raises(Conflict, match="in use"):
        changes.delete(db, "prod", by=FLEET)

    assert records.on(db, "lan") == network
    changes.update(db, "prod", {"range": "192.0.2.10-192.0.2.10"}, by=FLEET)


def test_guest_can_become_the_dns_server_of_its_network(db, ctx):
    define(ctx, **THREE)

    changes.update(db, "prod", {"dns": [address_of(ctx, created(ctx, PROD))]}, by=FLEET)

    with pytest.raises(Conflict, match="in use"):
        changes.delete(db, "prod", by=FLEET)


def test_range_cannot_grow_over_a_floating_address(db, ctx):
    define(ctx, **THREE)
    created(ctx, PROD)
    floating = "JSON_SET(request, '$.interfaces.lan.floating', JSON_ARRAY('192.0.2.20'))"
    fleet_setup.execute(db, f"UPDATE instances SET request = {floating}")

    with pytest.raises(Conflict, match="floating"):
        changes.update(db, "prod", {"range": "192.0.2.10-192.0.2.20"}, by=FLEET)


def test_each_name_means_one_network(db, ctx):
    define(ctx)

    for name, on in (("prod", "dmz"), ("second", "lan"), ("lan", "dmz"), ("second", "prod")):
        with pytest.raises(Conflict):
            define(ctx, on=on, name=name)
    assert list(records.load(db)) == ["lan"]


def test_reported_address_follows_its_lease_to_another_guest(ctx):
    former = created(ctx)
    present = created(ctx)
    define(ctx, **THREE | {"range": "192.0.2.10-192.0.2.10"})
    report(ctx, former, addresses=("192.0.2.10",))
    report(ctx, former)
    report(ctx, present, addresses=("192.0.2.10",))
    remove(ctx, former)

    assert create(ctx).code == "range_full"


def test_address_that_comes_with_the_end_of_an_operation_is_held(db, ctx):
    old = created(ctx)
    define(ctx, **THREE)
    apply(db, [Plan(changes=(InstanceChange(uuid=old.uuid, guest={"addresses": ["192.0.2.10"]}),))])

    address_list.complete(db)

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.11"
