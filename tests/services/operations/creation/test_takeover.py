"""An instance replaces an adopted guest, and the two never run together."""

from dataclasses import replace

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.ledger.checks import address_list, duplicate_addresses
from fleet.ledger.checks.verify import verify
from fleet.ledger.networks import addresses
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instance_queries import identities
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.errors import AddressTaken, Conflict, InvalidRequest, NameTaken
from fleet.model.lifecycle import OperationKind
from fleet.services.access.authentication import Caller
from fleet.services.audit.adopt import adopt
from fleet.services.conditions import of_guests
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power import power
from fleet.services.scheduling.place import Refusal
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.rigs.attempts import finish_operations
from tests.support.services.placement_setup import create, created, overtaken
from tests.support.services.probed import probed
from tests.support.services.takeover_setup import ADDRESS, MAC, MAIL, OLD, WITH_MAC, Site
from tests.support.services.update_setup import update


@pytest.fixture
def site(db, tmp_path):
    return Site(db, tmp_path)


def test_successor_has_the_name_and_the_mac_address_without_a_duplicate(site):
    new = instances.get(site.db, site.replaced())

    assert (new.name, new.namespace, site.old.name) == ("mail", NAMESPACE, "mail-adopted")
    assert new.request["fixed_addresses"] == WITH_MAC["fixed_addresses"]
    assert addresses.holder(site.db, ADDRESS).uuid == OLD
    assert site.duplicates() == []
    assert not verify(site.db).differences
    with pytest.raises(AddressTaken):
        create(site.ctx, WITH_MAC)


def test_third_guest_with_the_mac_address_is_still_a_duplicate(site):
    site.replaced()
    (old,) = (domain for domain in site.driver.domains() if domain.uuid == OLD)
    site.driver.put(replace(old, uuid=site.ctx.new_uuid(), name="copy", hypervisor_name="", owned=False, adopted=False))
    adopt(site.ctx, "a", "copy", namespace=NAMESPACE, by=FLEET)
    address_list.complete(site.db)

    assert [found.address for found in duplicate_addresses.known(site.db)] == [MAC]
    assert [found.address for found in duplicate_addresses.recomputed(site.db)] == [MAC]


def test_adopted_guest_starts_again_once_its_successor_is_gone(site):
    uuid = site.replaced()
    with pytest.raises(Conflict, match="has replaced this adopted guest"):
        site.power(OLD, "start")
    delete_instance(site.ctx, uuid, None, by=FLEET)
    with pytest.raises(Conflict, match="has not removed it yet"):
        site.power(OLD, "start")

    finish_operations(site.db, site.worker, uuid)
    site.power(OLD, "start")

    assert site.old.state == "running"
    assert not site.is_mac_free()


def test_mac_address_stays_with_the_successor_when_the_adopted_guest_goes(site):
    uuid = site.replaced()

    site.delete(OLD)

    assert not site.is_mac_free()
    assert site.duplicates() == []
    site.delete(uuid)
    assert site.is_mac_free()


def test_second_takeover_needs_the_first_successor_gone(site):
    uuid = site.replaced()
    with pytest.raises(Conflict, match="has replaced"):
        site.take_over(name="other")
    site.delete(uuid)
    with pytest.raises(Conflict, match="came from the adopted instance"):
        identities.require_free(site.db, OLD)

    site.replaced()

    assert site.old.name == "mail-adopted"
    assert site.duplicates() == []


@pytest.mark.parametrize(
    ("name", "aside"), [("mail", "mail-adopted2"), ("m" * 63, "m" * 55 + "-adopted"), ("a-adopted3", "a-adopted3")]
)
def test_name_of_the_adopted_instance_is_valid_and_unique(site, name, aside):
    created(site.ctx, name="mail-adopted")
    update(site.ctx, OLD, name=name)

    site.take_over()

    assert site.old.name == aside


def test_refused_create_leaves_the_adopted_guest_as_it_was(site):
    before = site.old
    assert isinstance(site.take_over(cpus=100_000), Refusal)
    with pytest.raises(InvalidRequest, match="namespace of the adopted instance"):
        site.take_over(namespace="system")
    with pytest.raises(NameTaken):
        site.take_over(overtaken(site.ctx, lambda: created(site.ctx, name="mail")))

    assert site.old == before
    site.power(OLD, "start")


def test_start_just_before_the_transaction_refuses_the_takeover(site):
    ctx = overtaken(site.ctx, lambda: power.change_power(site.ctx, OLD, None, OperationKind.START, by=FLEET))

    with pytest.raises(Conflict, match="unfinished start"):
        site.take_over(ctx)
    assert [instance.uuid for instance in instances.listing(site.db, None, 10)] == [OLD]


def test_of_two_takeovers_at_once_one_wins(site):
    with pytest.raises(Conflict, match="has replaced"):
        site.take_over(overtaken(site.ctx, lambda: site.take_over(name="first", fixed_addresses={})))


def test_start_that_was_checked_just_before_the_takeover_fails_at_its_worker(site, monkeypatch):
    submit = power.submit

    def submit_late(*arguments):
        site.take_over()
        return submit(*arguments)

    monkeypatch.setattr(power, "submit", submit_late)
    start = power.change_power(site.ctx, OLD, None, OperationKind.START, by=FLEET).operation_id
    carry_out(site.worker, start)

    assert "has replaced this adopted guest" in operations.get(site.db, start).error
    assert {domain.uuid: domain.state for domain in site.driver.domains()}[OLD] is DomainState.SHUT_OFF


def test_start_with_virsh_during_the_import_refuses_the_takeover(site):
    takeover = site.takeover()
    site.driver.start(OLD)
    with pytest.raises(Conflict, match="was started on node a"):
        site.take_over(takeover=takeover)

    site.watch()
    site.power(OLD, "stop")

    with pytest.raises(Conflict, match="started during the import"):
        site.take_over(takeover=takeover)


def test_start_with_virsh_afterwards_is_a_condition_and_keeps_the_successor_off(site):
    uuid = site.replaced()
    site.power(uuid, "stop")
    assert probed(site.db, of_guests.probe(site.db)) == {}

    site.driver.start(OLD)
    site.watch()

    (condition,) = probed(site.db, of_guests.probe(site.db)).values()
    assert (condition.kind, condition.severity) == ("replaced_guest_runs", "critical")
    with pytest.raises(Conflict, match=f"{OLD} --wait"):
        site.power(uuid, "start")
    site.power(OLD, "stop")
    site.power(uuid, "start")
    assert probed(site.db, of_guests.probe(site.db)) == {}


def test_route_is_for_the_admin_and_safe_to_repeat(site):
    path = f"/instances/{OLD}/takeover"
    body = {"instance": MAIL, "last_start": 0}
    with client_for(site.ctx, lambda: Caller(namespace=NAMESPACE, key="owner")) as tenant:
        assert tenant.post(path, json=body).status_code == 403
        assert tenant.get(f"/instances/{OLD}/definition").status_code == 403
    with client_for(site.ctx) as admin:
        preview = admin.post(path, json={**body, "dry_run": True}).json()
        assert (preview["adopted_name"], site.old.name) == ("mail-adopted", "mail")

        first, second = (admin.post(path, json=body, headers={"Idempotency-Key": "once"}) for _ in range(2))

        assert (first.status_code, second.json()["uuid"]) == (201, first.json()["uuid"])
        assert admin.post(f"/instances/{first.json()['uuid']}/takeover", json=body).json()["state"] == "not_adopted"
