"""An interface gets another address, and the old one stays taken while the guest may use it. Nodes are simulated."""

import json

import pytest

from fleet.agent.changes.update import write_record
from fleet.ledger.checks import duplicate_addresses
from fleet.ledger.networks import addresses, changes
from fleet.ledger.networks.addresses import Address
from fleet.model.access.actor import FLEET
from fleet.model.errors import AddressTaken, Conflict, InvalidRequest
from fleet.model.lifecycle import OperationKind
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.request import InstanceRequest
from fleet.services.operations.changes.update import SECOND_BOOT
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.power.power import change_power
from tests.support.ledger.fleet_setup import execute
from tests.support.ledger.network_setup import THREE, define
from tests.support.rigs import sites
from tests.support.rigs.domains import running
from tests.support.services.update_setup import update

pytestmark = pytest.mark.system

site = sites.site
AUTOMATIC = "192.0.2.10"
FIRST = "192.0.2.50"
SECOND = "192.0.2.51"


@pytest.fixture(autouse=True)
def prod(site):
    define(site.context, **THREE | {"range": f"{AUTOMATIC}-{AUTOMATIC}"}, dns=["192.0.2.2"])


def naming(address, network="prod"):
    return {"networks": [network], "fixed_addresses": {network: {"addresses": [f"{address}/24"]}}}


def power(site, uuid, *kinds):
    for kind in kinds:
        site.carry_out(change_power(site.context, uuid, None, OperationKind(kind), by=FLEET).operation_id)


def stopped(site, name="web", **fields):
    uuid = running(site, name, **fields).uuid
    power(site, uuid, "stop")
    return uuid


def interface_of(site, uuid):
    (interface,) = interfaces_of(uuid, site.instance(uuid).request)
    return interface


def follow(site, uuid):
    write_record(site.as_node("n1"), site.drivers, uuid)


def is_taken(site, address, network="lan"):
    try:
        addresses.require_free(site.db, [Address(network, address)])
    except AddressTaken:
        return True
    return False


def test_filtered_interface_frees_its_old_address_when_its_node_confirms(site):
    uuid = stopped(site, **naming(FIRST))
    before = interface_of(site, uuid)

    assert update(site.context, uuid, **naming(SECOND)).warnings == [f"it gives up {FIRST} on lan"]

    after = interface_of(site, uuid)
    assert (after.addresses, after.filtered) == ((f"{SECOND}/24",), True)
    assert (after.mac, after.gateways, after.dns) == (before.mac, before.gateways, before.dns)
    with pytest.raises(AddressTaken, match="former address of instance web"):
        site.create("other", **naming(FIRST))
    follow(site, uuid)
    assert (is_taken(site, FIRST), is_taken(site, SECOND)) == (False, True)


def test_named_address_replaces_the_automatic_one_of_its_version(site):
    changes.update(
        site.db, "prod", {"second_subnet": "2001:db8::/64", "second_range": "2001:db8::10-2001:db8::20"}, by=FLEET
    )
    uuid = stopped(site, networks=["prod"])

    update(site.context, uuid, **naming(FIRST))

    interface = interface_of(site, uuid)
    assert (set(interface.addresses), interface.gateways) == ({f"{FIRST}/24", "2001:db8::10/64"}, ("192.0.2.1",))
    early = InstanceRequest(cpus=1, memory_mb=64, networks=["prod"])
    assert create_instance(site.context, "system", early, by=FLEET).code == "range_full"
    power(site, uuid, "start")
    assert f"{AUTOMATIC}/24" in interface_of(site, running(site, "late", networks=["prod"]).uuid).addresses


@pytest.mark.parametrize("second_boot", [("reboot",), ("stop", "start")])
def test_unfiltered_interface_holds_its_old_address_until_its_second_boot(site, second_boot):
    uuid = stopped(site, **naming(FIRST, "dmz"))
    mac = interface_of(site, uuid).mac

    assert SECOND_BOOT in update(site.context, uuid, **naming(SECOND, "dmz")).warnings
    follow(site, uuid)
    power(site, uuid, "start")
    update(site.context, uuid, tags={"any": "change"})
    follow(site, uuid)
    assert is_taken(site, FIRST, "dmz")

    power(site, uuid, *second_boot)
    assert (is_taken(site, FIRST, "dmz"), interface_of(site, uuid).mac) == (False, mac)


def test_guest_can_return_to_its_old_address(site):
    uuid = stopped(site, **naming(FIRST))

    update(site.context, uuid, **naming(SECOND))
    update(site.context, uuid, **naming(FIRST))
    follow(site, uuid)

    assert (is_taken(site, FIRST), is_taken(site, SECOND)) == (True, False)


def test_address_outside_the_subnet_loses_what_it_has_inherited(site):
    uuid = stopped(site, **naming(FIRST))

    warnings = update(site.context, uuid, **naming("10.0.0.5")).warnings

    interface = interface_of(site, uuid)
    assert (interface.gateways, interface.dns) == ((), ())
    assert "10.0.0.5 is outside" in warnings[-1]


def test_refusals_and_a_dry_run_change_nothing(site):
    running(site, "other", networks=["prod"])
    uuid = running(site, **naming(FIRST)).uuid
    before = site.instance(uuid).request
    with pytest.raises(Conflict, match="only a stopped guest"):
        update(site.context, uuid, **naming(SECOND))
    power(site, uuid, "stop")
    execute(site.db, "UPDATE instances SET sleeping = 1 WHERE uuid = :uuid", uuid=uuid)
    with pytest.raises(Conflict, match="only a stopped guest"):
        update(site.context, uuid, **naming(SECOND))
    execute(site.db, "UPDATE instances SET sleeping = 0")
    with pytest.raises(AddressTaken, match="instance other"):
        update(site.context, uuid, **naming(AUTOMATIC))
    with pytest.raises(InvalidRequest, match="keep it, or name another"):
        update(site.context, uuid, fixed_addresses={"prod": {"dns": ["192.0.2.9"]}})

    assert update(site.context, uuid, **naming(SECOND), dry_run=True).changed == ["fixed_addresses"]

    follow(site, uuid)
    assert (site.instance(uuid).request, is_taken(site, FIRST), is_taken(site, SECOND)) == (before, True, False)


def test_restored_ledger_takes_the_new_address_and_frees_the_old_one(site):
    uuid = stopped(site, **naming(FIRST))
    backup = site.instance(uuid)
    update(site.context, uuid, **naming(SECOND))
    follow(site, uuid)
    old = {"request": json.dumps(backup.request), "revision": backup.revision}
    execute(site.db, "UPDATE instances SET request = :request, revision = :revision", **old)
    execute(site.db, "UPDATE instance_addresses SET address = :address WHERE network = 'lan'", address=FIRST)
    execute(site.db, "DELETE FROM events")

    follow(site, uuid)

    assert (is_taken(site, FIRST), is_taken(site, SECOND)) == (False, True)
    assert duplicate_addresses.recomputed(site.db) == []
