"""Joining and leaving networks, and changing filters, from the request to the domain. The nodes are simulated."""

import json
from unittest.mock import Mock

import pytest

from fleet.agent.changes.update import write_record
from fleet.ledger.networks.interface_changes import HELD
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.errors import AddressTaken, Conflict, Forbidden, InvalidRequest, RangeFull
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.request import InstanceRequest
from fleet.services.operations.changes.update import SECOND_BOOT, update_instance
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.node import guests
from fleet.services.operations.power.power import change_power
from tests.support.ledger.fleet_setup import execute
from tests.support.ledger.network_setup import THREE, define, offer
from tests.support.rigs import sites
from tests.support.rigs.domains import ON_N1, running
from tests.support.services.update_setup import update

pytestmark = pytest.mark.system

site = sites.site
IN_PROD = "192.0.2.10"
IN_BACK = "2001:db8::10"


@pytest.fixture
def web(site):
    """A stopped guest on `prod`. The network `back` has one address."""
    define(site.context, **THREE)
    define(site.context, "dmz", "back", subnet="2001:db8::/64", range=f"{IN_BACK}-{IN_BACK}")
    return stopped(site, "web", networks=["prod"])


def stopped(site, name, **fields):
    uuid = running(site, name, **fields).uuid
    site.carry_out(change_power(site.context, uuid, None, OperationKind.STOP, by=FLEET).operation_id)
    return uuid


def stopped_of_tenant(site):
    namespaces.create(site.db, "shop", by=FLEET)
    made = create_instance(site.context, "shop", InstanceRequest(cpus=1, memory_mb=64, **ON_N1), by=FLEET)
    site.carry_out(made.operation_id)
    site.carry_out(change_power(site.context, made.uuid, None, OperationKind.STOP, by=FLEET).operation_id)
    return made.uuid


def interfaces(site, uuid):
    return interfaces_of(uuid, site.instance(uuid).request)


def held(site, uuid):
    return {row["address"] for row in HELD.all(site.db, uuid=uuid) if row["network"]}


def follow(site, uuid):
    write_record(site.as_node("n1"), site.drivers, uuid)


def test_other_interfaces_stay_as_they_are(site, web):
    (first,) = interfaces(site, web)
    assert update(site.context, web, networks=["back", "prod"]).warnings == []
    second, kept = interfaces(site, web)
    assert kept == first
    assert (second.slot, second.addresses, second.filtered) == (1, (f"{IN_BACK}/64",), True)

    left = update(site.context, web, networks=["back", "plain"])
    assert left.warnings == [f"it leaves lan, and gives up {IN_PROD}"]
    kept, third = interfaces(site, web)
    assert kept == second
    assert (third.slot, third.addresses, third.filtered) == (2, (), False)


def test_address_is_freed_when_its_own_node_confirms_the_present_revision(site, web, monkeypatch):
    earlier = site.instance(web).revision
    update(site.context, web, networks=["back"])
    site.as_node("n1").call(guests.confirm_networks, web, earlier)
    site.as_node("n2").call(guests.confirm_networks, web, site.instance(web).revision)
    with monkeypatch.context() as patch:
        failing = Mock(side_effect=[HypervisorError(Fault.REFUSED, "no"), False])
        patch.setattr(type(site.driver("n1")), "change_networks", failing)
        follow(site, web)
        follow(site, web)
    assert held(site, web) == {IN_PROD, IN_BACK}
    with pytest.raises(Conflict, match="not yet confirmed"):
        update(site.context, web, networks=["prod"])

    follow(site, web)
    assert held(site, web) == {IN_BACK}


def test_start_applies_a_change_whose_wake_up_was_lost(site, web):
    update(site.context, web, networks=["back"])
    start = change_power(site.context, web, None, OperationKind.START, by=FLEET)
    with pytest.raises(Conflict, match="unfinished start"):
        update(site.context, web, networks=["plain"])

    site.carry_out(start.operation_id)

    assert held(site, web) == {IN_BACK}
    with pytest.raises(Conflict, match="only a stopped guest"):
        update(site.context, web, networks=["back", "prod"])
    assert held(site, web) == {IN_BACK}
    changed = update(site.context, web, networks=["back"], floating_addresses={"back": ["2001:DB8::99"]}).changed
    assert changed == ["floating_addresses"]
    update(site.context, web, filters={"back": False})
    assert [(one.filtered, one.floating) for one in interfaces(site, web)] == [(False, ("2001:db8::99",))]


def test_dry_run_and_repeat_take_no_address_and_a_full_range_refuses(site, web):
    other = stopped(site, "other", networks=["plain"])
    assert update(site.context, other, networks=["back"], dry_run=True).warnings == [SECOND_BOOT]
    assert update(site.context, web, networks=["prod", "back"]).changed == ["networks", "filters"]
    assert update(site.context, web, networks=["lan", "dmz"]).changed == []

    with pytest.raises(RangeFull):
        update(site.context, other, networks=["prod", "back"])
    with pytest.raises(AddressTaken):
        update(site.context, other, networks=["prod"], fixed_addresses={"prod": {"addresses": [f"{IN_PROD}/24"]}})
    assert held(site, other) == set()


def test_guest_without_named_networks_keeps_its_interface(site):
    uuid = stopped(site, "web")
    offer(site.context, "n1", "lan", "dmz")
    define(site.context, namespaces=["others"], **THREE)
    (before,) = interfaces(site, uuid)

    update(site.context, uuid, networks=["dmz", "prod"])

    _, kept = interfaces(site, uuid)
    assert (kept.mac, kept.addresses, kept.filtered) == (before.mac, (), False)


def test_only_the_interface_that_a_tenant_adds_gets_the_basic_filter(site):
    uuid = stopped_of_tenant(site)
    offer(
        site.context, "n1", "lan", "dmz", "free", "out", "ovs", user_networks=("out",), unfilterable_networks=("ovs",)
    )
    define(site.context, "free", "free", filter=False)

    update(site.context, uuid, networks=["dmz", "lan", "free", "out"])
    assert [one.basic_filter for one in interfaces(site, uuid)] == [True, False, False, False]

    update(site.context, uuid, networks=["lan"])
    assert "basic_filters" not in site.instance(uuid).request
    with pytest.raises(Conflict, match="cannot filter on ovs"):
        update(site.context, uuid, networks=["lan", "ovs"])


def test_admin_switches_the_basic_filter_of_a_running_guest_that_names_no_network(site):
    uuid = running(site, "web").uuid
    offer(site.context, "n1", "lan")

    for is_on in (True, False):
        assert update(site.context, uuid, filters={"lan": is_on}).changed == ["filters"]
        follow(site, uuid)
        request = site.driver("n1").read_record(uuid).request
        assert [one.basic_filter for one in interfaces_of(uuid, request)] == [is_on]
        assert "interfaces" not in request


def test_refusals_change_nothing(site, web):
    define(site.context, "theirs", "private", namespaces=["others"])
    offer(site.context, "n1", "lan", "dmz", "theirs", "plain")
    before = site.instance(web)
    refusals = [
        ({"networks": ["private"]}, Forbidden, "network private is not open"),
        ({"networks": ["theirs"]}, Forbidden, "not open"),
        ({"networks": ["back", "typo"]}, Conflict, "has no network typo"),
        ({"networks": ["prod", "lan"]}, InvalidRequest, "twice"),
        ({"filters": {"back": False}}, InvalidRequest, "no interface"),
        ({"floating_addresses": {"prod": ["192.0.2.12"]}}, InvalidRequest, "in the range"),
        ({"fixed_addresses": {"prod": {"mac": "02:00:00:00:00:01"}}}, InvalidRequest, "keeps its MAC address"),
    ]
    for body, error, words in refusals:
        with pytest.raises(error, match=words):
            update(site.context, web, **body)
    for body in ({"filters": {"prod": False}}, {"floating_addresses": {"prod": []}}, {"fixed_addresses": {"prod": {}}}):
        with pytest.raises(Forbidden, match="only the admin"):
            update_instance(site.context, web, before.namespace, InstanceUpdate.model_validate(body), by=FLEET)
    offer(site.context, "n1", "lan", "dmz", features=())
    with pytest.raises(Conflict, match="cannot filter"):
        update(site.context, web, networks=["back"])

    assert (site.instance(web).request, held(site, web)) == (before.request, {IN_PROD})


def test_tenant_joins_a_vlan_only_through_its_record(site):
    uuid = stopped_of_tenant(site)
    offer(site.context, "n1", "lan", "vlan", closed_networks=("vlan",))
    join = InstanceUpdate(networks=["lan", "vlan"])

    with pytest.raises(Forbidden, match="not open"):
        update_instance(site.context, uuid, "shop", join, by=FLEET)
    define(site.context, "vlan", namespaces=["shop"])
    assert update_instance(site.context, uuid, "shop", join, by=FLEET).changed == ["networks", "filters"]


def test_guest_cannot_join_under_the_second_name_of_a_restricted_bridge(site, web):
    offer(site.context, "n1", "lan", "dmz", "old", same_bridge=("dmz,old",))

    with pytest.raises(Forbidden, match="old is a second name"):
        update(site.context, web, networks=["prod", "old"])


def test_restored_ledger_takes_the_networks_of_the_domain(site, web):
    backup = site.instance(web)
    update(site.context, web, networks=["prod", "back"])
    follow(site, web)
    joined = interfaces(site, web)
    old = {"request": json.dumps(backup.request), "revision": backup.revision}
    execute(site.db, "UPDATE instances SET request = :request, revision = :revision", **old)
    execute(site.db, "DELETE FROM instance_addresses WHERE network = 'dmz'")
    execute(site.db, "DELETE FROM events")

    follow(site, web)

    assert (interfaces(site, web), held(site, web)) == (joined, {IN_PROD, IN_BACK})
