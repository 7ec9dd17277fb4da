"""Addresses are unique, whichever release has made or deleted the instance, and a guest keeps its own."""

import json
from contextlib import nullcontext
from dataclasses import asdict, replace

import pytest

from fleet.cli import app
from fleet.cli.commands import ledger_upgrade
from fleet.ledger.checks import address_list
from fleet.ledger.networks import addresses
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import Domain, DomainState, GuestTraits
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import AddressTaken
from fleet.model.guest import user_data_digest
from fleet.model.lifecycle import OperationKind
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.nodes.abilities import Abilities
from fleet.model.request import InstanceRequest
from fleet.services.audit.adopt import record_instance
from fleet.services.base.calls import NodeScope
from fleet.services.explaining.explain import explain
from fleet.services.operations.creation.addresses import (
    domain_interfaces,
    has_gateway_routes,
    has_new_machine_id,
    has_portable_seed,
)
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.fork import fork_request
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.node import guests
from fleet.services.recovery import removed_node
from tests.support.ledger import fleet_setup
from tests.support.services import rule_setup
from tests.support.services.placement_setup import context, create, created, node, overtaken, refused

MAC = "02:00:00:12:34:56"
UUID = "8d1c7b1e-0000-4000-8000-000000000001"
TOO_LARGE = {"cpus": 1000, "wait_for_capacity_seconds": 60}
OLD_REPORT = GuestInfo(machine="pc-q35-7.2", macs=("52:54:00:00:00:01",))  # of a guest of 0.1.0


def naming(network="lan", **fixed):
    return {"networks": [network], "fixed_addresses": {network: fixed}}


ADDRESS = naming(addresses=["192.0.2.50/24"])


@pytest.fixture
def ctx(db):
    ctx = context(db)
    node(db, ctx, "a")
    created(ctx, external=True)  # so that TOO_LARGE waits
    return ctx


def offer(ctx, name, **abilities):
    node_registry.report_worker(ctx.database, name, asdict(Abilities(version="1", networks=("lan",), **abilities)))
    ctx.views.view(fresh_since=ctx.elapsed())


def report(ctx, uuid, info):
    NodeScope(ctx.database, ctx).call(guests.report_facts, instances.get(ctx.database, uuid).node_id, uuid, info)
    return instances.get(ctx.database, uuid)


def found_domain(ctx, uuid=UUID, **fields):
    size = {"vcpus": 1, "memory_mb": 64, "disk_gb": 1}
    domain = Domain(uuid=uuid, name="found", state=DomainState.RUNNING, owned=True, **size, **fields)
    return record_instance(ctx, node_registry.get(ctx.database, "a"), domain, fleet_setup.NAMESPACE, "admin")


def test_ip_address_is_taken_on_its_network_and_mac_address_everywhere(ctx):
    first = created(ctx, naming(addresses=["192.0.2.50/24", "2001:db8::50/64"], mac=MAC), name="web")

    for body in (
        naming(addresses=["192.0.2.50/25"]),
        naming(addresses=["2001:DB8:0:0::50/48"]),
        naming("dmz", mac=MAC.replace(":", "-")),
    ):
        with pytest.raises(AddressTaken, match=f"instance web .{first.uuid}"):
            create(ctx, body, cpus=100_000)  # it is reported even if no node has room
    with pytest.raises(AddressTaken):
        explain(ctx, fleet_setup.NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **ADDRESS))
    created(ctx, naming("dmz", addresses=["192.0.2.50/24"]))
    assert not fork_request(instances.get(ctx.database, first.uuid)).fixed_addresses


def test_chosen_mac_address_is_one_row_also_in_a_batch_or_while_waiting(db, ctx):
    plain = WaitingCreate(fleet_setup.NAMESPACE, InstanceRequest(cpus=1, memory_mb=64), by=FLEET)
    made = [*create_batch(ctx, [plain, plain]), created(ctx), created(ctx, TOO_LARGE)]

    assert len(fleet_setup.rows(db, "SELECT address FROM instance_addresses")) == 4
    for one in made:
        [interface] = interfaces_of(one.uuid, {})
        with pytest.raises(AddressTaken, match=one.uuid):
            create(ctx, naming(mac=interface.mac))


@pytest.mark.parametrize("size", [{}, TOO_LARGE], ids=["placed", "pending"])
def test_address_that_is_taken_after_the_decision_refuses_and_leaves_nothing(db, ctx, size):
    rival = overtaken(ctx, lambda: created(ctx, ADDRESS | TOO_LARGE))

    with pytest.raises(AddressTaken):
        create(rival, naming(addresses=["192.0.2.49/24", "192.0.2.50/24"]) | size)

    assert len(fleet_setup.rows(db, "SELECT uuid FROM instances")) == 2
    created(ctx, naming(addresses=["192.0.2.49/24"]))
    fleet_setup.assert_exact(db)


def test_delete_frees_the_addresses(db, ctx):
    first = created(ctx, ADDRESS | TOO_LARGE)
    delete_instance(ctx, first.uuid, None, by=FLEET)
    second = created(ctx, ADDRESS)
    delete_instance(ctx, second.uuid, None, by=FLEET)

    with pytest.raises(AddressTaken, match="when its delete has ended"):
        create(ctx, ADDRESS)
    addresses.remove_free(db)
    assert fleet_setup.rows(db, "SELECT DISTINCT instance_uuid FROM instance_addresses") == [
        {"instance_uuid": second.uuid}
    ]


def test_deleted_instance_keeps_its_address_while_its_lost_node_may_run_it(db, ctx):
    lost = created(ctx, ADDRESS)
    fleet_setup.ended(db, operations.lease(db, lost.operation_id, "worker", 60))
    fleet_setup.execute(db, "UPDATE instances SET state = 'lost' WHERE uuid = :uuid", uuid=lost.uuid)
    node(db, ctx, "b")
    delete_instance(ctx, lost.uuid, None, by=FLEET)
    addresses.remove_free(db)

    with pytest.raises(AddressTaken, match="may still run on a,"):
        create(ctx, ADDRESS)
    fleet_setup.execute(db, "UPDATE nodes SET state = 'deleted' WHERE name = 'a'")
    removed_node.end_stranded(ctx)
    created(ctx, ADDRESS, placement={"node": "b"})


def test_upgrade_warns_of_duplicates_and_succeeds(db, ctx, monkeypatch, capsys):
    for made in (created(ctx, name="web"), created(ctx, name="db")):
        report(ctx, made.uuid, OLD_REPORT)
    monkeypatch.setattr(ledger_upgrade, "open_database", lambda _config, **_: nullcontext(db))

    assert app.run(["ctl", "migrate-db"]) == 0

    assert "both have the MAC address 52:54:00:00:00:01" in " ".join(capsys.readouterr().err.split())


def test_mac_address_of_version_1_is_taken_and_kept(db, ctx):
    made = created(ctx)
    assert domain_interfaces(instances.get(db, made.uuid), is_new=True)
    address_list.complete(db)

    instance = report(ctx, made.uuid, OLD_REPORT)

    assert not domain_interfaces(instance, is_new=True)
    with pytest.raises(AddressTaken, match=made.uuid):
        create(ctx, naming(mac=OLD_REPORT.macs[0]))


def test_guest_keeps_its_interfaces_before_and_after_the_report(db, ctx):
    made = created(ctx)
    unreported = instances.get(db, made.uuid)
    reported = report(ctx, made.uuid, GuestInfo(traits=GuestTraits(seed_version=2)))

    for instance in (unreported, reported):
        assert domain_interfaces(instance, is_new=False) == interfaces_of(made.uuid, {})


@pytest.mark.parametrize("version", [2, 3])
def test_guest_gets_gateway_routes_again_only_if_its_first_seed_had_them(db, ctx, version):
    made = created(ctx, ADDRESS)
    assert has_gateway_routes(instances.get(db, made.uuid), is_new=True)

    reported = report(ctx, made.uuid, GuestInfo(traits=GuestTraits(seed_version=version)))

    assert has_gateway_routes(reported, is_new=False) == (version == 3)


@pytest.mark.parametrize("traits", [GuestTraits(seed_version=4), GuestTraits(seed_version=5, has_new_machine_id=True)])
def test_moved_guest_gets_the_seed_that_its_node_has_reported(db, ctx, traits):
    made = created(ctx, ADDRESS)
    assert has_portable_seed(instances.get(db, made.uuid), is_new=True)

    reported = report(ctx, made.uuid, GuestInfo(traits=traits))

    assert has_portable_seed(reported, is_new=False) == (traits.seed_version == 5)
    assert has_new_machine_id(reported, OperationKind.MIGRATE) == traits.has_new_machine_id


def test_only_a_fork_and_a_create_from_a_snapshot_get_a_new_machine_id(db, ctx):
    def kinds(instance):
        return {kind for kind in OperationKind if has_new_machine_id(instance, kind)}

    from_image = instances.get(db, created(ctx).uuid)
    from_snapshot = replace(from_image, request={**from_image.request, "snapshot": "nightly"})

    assert kinds(from_image) == {OperationKind.FORK}
    assert kinds(from_snapshot) == {OperationKind.FORK, OperationKind.CREATE}


def test_rebuilt_instance_has_its_addresses_and_gets_its_user_data_back(db, ctx):
    [interface] = interfaces_of(UUID, ADDRESS)
    user_data = '#!/bin/sh\necho "ü"\n'
    digest = user_data_digest(user_data)
    rebuilt = found_domain(ctx, request=ADDRESS, macs=(interface.mac,), seed_version=2, user_data_sha256=digest)

    for body in (ADDRESS, naming(mac=interface.mac)):
        with pytest.raises(AddressTaken, match=UUID):
            create(ctx, body)
    assert rebuilt.guest["seed_version"] == 2
    scope = NodeScope(db, ctx)
    scope.call(guests.report_user_data, rebuilt.node_id, UUID, "#!/bin/sh\nanother")
    assert [guest.lost_user_data_sha256 for guest in instances.guests(db, "a")] == [digest]
    scope.call(guests.report_user_data, rebuilt.node_id, UUID, user_data)
    assert instances.get(db, UUID).request["user_data"] == user_data
    assert [guest.lost_user_data_sha256 for guest in instances.guests(db, "a")] == [None]


def test_duplicate_of_existing_guests_is_reported_and_stays_taken_for_the_survivor(db, ctx):
    first = created(ctx, naming(mac=MAC) | TOO_LARGE)
    found_domain(ctx, adopted=True, macs=(MAC,))

    for _ in range(2):
        [duplicate] = address_list.complete(db)
        assert (duplicate.address.address, duplicate.holder.uuid, duplicate.instance.uuid) == (MAC, first.uuid, UUID)
    [event] = fleet_setup.rows(db, "SELECT payload FROM events WHERE message = :text", text=address_list.DUPLICATE)
    assert json.loads(event["payload"])["instances"] == [first.uuid, UUID]
    delete_instance(ctx, first.uuid, None, by=FLEET)
    with pytest.raises(AddressTaken, match=UUID):
        create(ctx, naming(mac=MAC))


def test_addresses_need_another_than_a_user_network(db, ctx):
    offer(ctx, "a", user_networks=("lan",))
    refusal = refused(create(ctx, ADDRESS))
    assert (refusal.code, refusal.stage) == ("invalid_request", "fixed_addresses")
    assert "fixed addresses" in json.dumps([remedy.as_dict() for remedy in refusal.remedies()])

    node(db, ctx, "bridged")
    offer(ctx, "bridged")
    assert created(ctx, ADDRESS).node == "bridged"


def test_search_domains_reach_the_interface(db, ctx):
    offer(ctx, "a")
    made = created(ctx, naming(search=["example.org"]))

    [interface] = domain_interfaces(instances.get(db, made.uuid), is_new=True)
    assert interface.search == ("example.org",)


@pytest.mark.slow
@pytest.mark.parametrize("is_locked", [True, False], ids=["locked", "control without the key"])
def test_one_of_six_racers_on_six_nodes_gets_the_address(maria, mariadb_ledger_url, monkeypatch, is_locked):
    ctx = context(maria)
    for number in range(6):
        node(maria, ctx, f"n{number}")
        created(ctx, external=True, placement={"node": f"n{number}"})
    if not is_locked:
        monkeypatch.setattr(addresses, "reserve", lambda conn, _uuid, named, *_: addresses.require_free(conn, named))

    def race(racers, host):
        def racer(own, number):
            size = TOO_LARGE if number % 3 == 0 else {}
            try:
                return create(own, naming(addresses=[f"192.0.2.{host}/24"]) | size, placement={"node": f"n{number}"})
            except AddressTaken:
                return None

        return sum(isinstance(outcome, Created) for outcome in racers.run(racer))

    with rule_setup.racing(mariadb_ledger_url, 6) as racers:
        if is_locked:
            assert [race(racers, host) for host in range(1, 11)] == [1] * 10
        else:
            assert race(racers, 1) > 1
