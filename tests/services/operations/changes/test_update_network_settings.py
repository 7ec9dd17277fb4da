"""A guest's gateways and DNS servers follow its cluster network and its updates. The nodes are simulated."""

from unittest.mock import Mock

import pytest

from fleet.agent.changes.update import write_record
from fleet.ledger.networks import changes
from fleet.ledger.records import events
from fleet.ledger.updates import SETTINGS_RENEWED
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind
from fleet.model.networks.interfaces import interfaces_of
from fleet.services.operations.changes.update import NEXT_START, SECOND_BOOT
from fleet.services.operations.power.power import change_power
from tests.support.ledger.network_setup import THREE, define
from tests.support.rigs import sites
from tests.support.rigs.domains import running
from tests.support.services.update_setup import update

pytestmark = pytest.mark.system

site = sites.site
OLD = (("192.0.2.1",), ("192.0.2.2",))
NEW = (("192.0.2.254",), ("192.0.2.53",))
NAMED = {"addresses": ["192.0.2.50/24"]}


@pytest.fixture(autouse=True)
def prod(site):
    define(site.context, **THREE, dns=["192.0.2.2"])


def replace_servers(site):
    changes.update(site.db, "prod", {"gateway": "192.0.2.254", "dns": ["192.0.2.53"]}, by=FLEET)


def power(site, uuid, *kinds, force=False):
    for kind in kinds:
        site.carry_out(change_power(site.context, uuid, None, OperationKind(kind), force=force, by=FLEET).operation_id)


def servers(site, uuid):
    (interface,) = interfaces_of(uuid, site.instance(uuid).request)
    return interface.gateways, interface.dns


def renewals(site):
    return len(events.search(site.db, events.EventFilter(message=SETTINGS_RENEWED)).events)


def test_guest_gets_the_present_servers_at_its_next_start(site, monkeypatch):
    uuid = running(site, "web", networks=["prod"]).uuid
    replace_servers(site)
    power(site, uuid, "stop")
    before = site.instance(uuid)
    assert servers(site, uuid) == OLD
    change_networks = Mock(return_value=True)
    monkeypatch.setattr(type(site.driver("n1")), "change_networks", change_networks)

    power(site, uuid, "start")

    (seeded,) = interfaces_of(uuid, change_networks.call_args.args[1].request)
    assert (seeded.addresses, seeded.gateways, seeded.dns) == (("192.0.2.10/24",), *NEW)
    assert site.instance(uuid).revision == before.revision + 1, "a domain's later record stays later"
    write_record(site.as_node("n1"), site.drivers, uuid)
    assert interfaces_of(uuid, site.driver("n1").read_record(uuid).request) == (seeded,)
    power(site, uuid, "stop", "start")
    assert (renewals(site), site.instance(uuid).revision) == (1, before.revision + 1)


@pytest.mark.parametrize("is_outdated", [True, False])
def test_reboot_ends_the_process_only_for_an_outdated_seed(site, monkeypatch, is_outdated):
    uuid = running(site, "web", networks=["prod"]).uuid
    replace_servers(site)
    driver = site.driver("n1")
    reboot = Mock()
    monkeypatch.setattr(type(driver), "reboot", reboot)
    monkeypatch.setattr(type(driver), "change_networks", Mock(side_effect=[not is_outdated, True]))

    power(site, uuid, "reboot")

    assert (reboot.called, servers(site, uuid), site.instance(uuid).state) == (not is_outdated, NEW, "running")


def test_named_server_stays_until_it_is_taken_back(site):
    uuid = running(site, "web", networks=["prod"]).uuid

    assert update(site.context, uuid, fixed_addresses={"prod": {"dns": ["192.0.2.9"]}}).warnings == [NEXT_START]
    replace_servers(site)
    power(site, uuid, "reboot", force=True)
    assert servers(site, uuid) == (NEW[0], ("192.0.2.9",))

    update(site.context, uuid, fixed_addresses={"prod": {}})
    assert servers(site, uuid) == NEW


def test_named_address_inherits_until_all_is_named(site):
    uuid = running(site, "web", networks=["prod"], fixed_addresses={"prod": NAMED}).uuid
    assert servers(site, uuid) == OLD
    replace_servers(site)
    power(site, uuid, "stop", "start")
    assert servers(site, uuid) == NEW

    update(site.context, uuid, fixed_addresses={"prod": NAMED | {"gateways": ["192.0.2.7"], "dns": ["192.0.2.8"]}})

    assert servers(site, uuid) == (("192.0.2.7",), ("192.0.2.8",))
    assert site.instance(uuid).request["interfaces"]["lan"] == {"slot": 0, "filtered": True}


def test_seed_that_applies_only_once_changes_only_on_request(site):
    uuid = running(site, "web", networks=["dmz"], fixed_addresses={"dmz": {"addresses": ["10.0.0.5/24"]}}).uuid
    define(site.context, "dmz", "back", subnet="10.0.0.0/24", gateway="10.0.0.1")
    named = {"back": {"addresses": ["10.0.0.5/24"], "dns": ["10.0.0.2"]}}
    power(site, uuid, "stop", "start")
    assert "interfaces" not in site.instance(uuid).request
    with pytest.raises(Conflict, match="only a stopped guest"):
        update(site.context, uuid, fixed_addresses=named)

    power(site, uuid, "stop")

    assert update(site.context, uuid, fixed_addresses=named).warnings == [SECOND_BOOT]
    assert servers(site, uuid) == (("10.0.0.1",), ("10.0.0.2",))


def test_join_with_an_address_outside_the_subnet_warns(site):
    uuid = running(site, "web", networks=["dmz"]).uuid
    power(site, uuid, "stop")

    joined = update(site.context, uuid, networks=["prod"], fixed_addresses={"prod": {"addresses": ["10.0.0.5/24"]}})

    assert "10.0.0.5 is outside 192.0.2.0/24" in joined.warnings[-1]
    assert servers(site, uuid) == ((), ())
