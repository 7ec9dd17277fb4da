"""Automatic addresses: each is given once, at admission, and stays while its guest may run."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.networks import addresses, allocation, changes
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import AddressTaken, Conflict, Forbidden
from fleet.model.lifecycle import OperationKind
from fleet.model.networks.cluster_network import RangeRoom
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.request import InstanceRequest
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining.explain import explain
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.ledger.network_setup import PROD, THREE, address_of, define, end_create, host, offer, remove, stored
from tests.support.rigs.attempts import worker_of
from tests.support.scale.sizes import sized
from tests.support.services.placement_setup import (
    ROOM,
    context,
    create,
    created,
    overtaken,
    process,
    redirected,
    refused,
)
from tests.support.services.reschedule_setup import assert_replays, running

REQUEST = InstanceRequest(cpus=1, memory_mb=64, **PROD)


@pytest.fixture
def ctx(db):
    ctx = context(db)
    host(ctx, "a", "lan", "dmz")
    return ctx


def naming(address):
    return PROD | {"fixed_addresses": {"prod": {"addresses": [f"{address}/24"]}}}


@pytest.mark.parametrize("body", [PROD, {"networks": ["lan"]}, {}], ids=["name", "raw name", "default"])
def test_guest_gets_address_and_filter_from_a_process_that_has_not_seen_the_record(db, ctx, body):
    define(process(db), **THREE, dns=["192.0.2.2"])

    made = created(ctx, body)

    (interface,) = interfaces_of(made.uuid, stored(ctx, made).request)
    assert (interface.network, interface.addresses, interface.filtered) == ("lan", ("192.0.2.10/24",), True)
    assert (interface.gateways, interface.dns) == (("192.0.2.1",), ("192.0.2.2",))
    fleet_setup.assert_exact(db)


def test_gateway_dns_and_named_addresses_are_skipped(db, ctx):
    network = define(ctx, **THREE | {"range": "192.0.2.1-192.0.2.5"}, dns=["192.0.2.2"])

    assert address_of(ctx, created(ctx, naming("192.0.2.3"))) == "192.0.2.3"
    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.4"
    assert allocation.room(db, network) == RangeRoom("prod", total=3, used=2)
    with pytest.raises(AddressTaken):
        create(ctx, naming("192.0.2.4"))


def test_freed_address_rests_until_the_range_has_gone_round(db, ctx):
    define(ctx, **THREE)
    remove(ctx, created(ctx, PROD))
    addresses.remove_free(db)

    assert [address_of(ctx, created(ctx, PROD)) for _ in range(3)] == ["192.0.2.11", "192.0.2.12", "192.0.2.10"]


def test_ipv6_range_is_never_listed(db, ctx):
    network = define(ctx, subnet="2001:db8::/48", gateway="fe80::1", range="2001:db8::1-2001:db8:0:1::")

    assert [address_of(ctx, created(ctx, PROD)) for _ in range(2)] == ["2001:db8::1", "2001:db8::2"]
    assert allocation.room(db, network).free == 2**64 - 2


def test_create_dry_run_and_capacity_agree_on_a_full_range(db, ctx):
    define(ctx, **THREE)
    for left in (3, 2, 1):
        assert capacity(ctx, NAMESPACE, REQUEST).summary()["fits"] == left
        assert explain(ctx, NAMESPACE, REQUEST).remedies is None
        last = created(ctx, PROD)

    refusal = refused(create(ctx, PROD))

    assert "3 of 3 addresses are in use" in refusal.detail
    assert explain(ctx, NAMESPACE, REQUEST).charged_to["refuses"] == {"code": "range_full", "detail": refusal.detail}
    by_default = capacity(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64)).summary()
    assert (by_default["fits"], by_default["binds"]) == (0, "range prod")
    assert len(fleet_setup.charged_to(db)) == 3
    remove(ctx, last)  # its row stays until the reconciler comes
    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.12"


def test_full_range_names_lost_holders_only_to_their_namespace(db, ctx):
    define(ctx, **THREE | {"range": "192.0.2.10-192.0.2.10"})
    lost = created(ctx, PROD, name="ghost")
    end_create(ctx, lost)
    fleet_setup.execute(db, "UPDATE instances SET state = 'lost'")
    delete_instance(ctx, lost.uuid, None, by=FLEET)
    addresses.remove_free(db)
    namespaces.ensure(db, "other")

    assert "instances, such as ghost, hold 1" in refused(create(ctx, PROD)).detail
    assert "instances hold 1" in refused(create(ctx, PROD, "other")).detail
    with pytest.raises(Conflict, match="tenant/ghost"):
        changes.delete(db, "prod", by=FLEET)


def test_replay_dry_run_refusal_and_redirect_take_no_address(db, ctx):
    network = define(ctx, **THREE)
    define(ctx, on="dmz", name="edge", **THREE | {"range": "192.0.2.1-192.0.2.1"})
    key = RetryKey(namespace=NAMESPACE, key="k", digest="d")
    made = create_instance(ctx, NAMESPACE, REQUEST, key, by=FLEET)
    host(ctx, "b", "lan")

    assert create_instance(ctx, NAMESPACE, REQUEST, key, by=FLEET).uuid == made.uuid
    explain(ctx, NAMESPACE, REQUEST)
    refused(create(ctx, networks=["prod", "edge"]))
    assert redirected(db, ctx, made) == "b"
    created(ctx, PROD, external=True)

    assert allocation.room(db, network).used == 1
    assert address_of(ctx, made) == "192.0.2.10"


def test_fork_gets_its_own_address(ctx):
    define(ctx, **THREE)
    source = running(ctx, PROD)

    assert address_of(ctx, fork(ctx, source.uuid, fork_request(stored(ctx, source)), by=FLEET)) == "192.0.2.11"


def test_copy_from_a_snapshot_joins_anew_and_a_restore_keeps_the_address(db, ctx, tmp_path):
    ctx = replace(ctx, settings=replace(ctx.settings, snapshots_path=str(tmp_path), snapshots_reservation_gb=0))
    hypervisor = SimulatedHypervisor(tmp_path / "a.json")
    worker = worker_of(ctx, lambda _node: hypervisor)
    define(ctx, **THREE)
    source = created(ctx, PROD, disk_gb=1)
    carry_out(worker, source.operation_id)
    carry_out(worker, take_snapshot(ctx, source.uuid, None, "first", by=FLEET).operation_id)

    copy = created(ctx, PROD, snapshot="first")
    changes.update(db, "prod", {"namespaces": ["shop"]}, by=FLEET)
    carry_out(worker, change_power(ctx, source.uuid, None, OperationKind.STOP, by=FLEET).operation_id)
    assert carry_out(worker, restore_instance(ctx, source.uuid, None, "first", by=FLEET).operation_id) == "done"

    assert (address_of(ctx, source), address_of(ctx, copy)) == ("192.0.2.10", "192.0.2.11")
    with pytest.raises(Forbidden):
        create(ctx, snapshot="first")
    carry_out(worker, copy.operation_id)
    assert "not open" in stored(ctx, copy).error


def test_waiting_create_gets_its_address_when_one_is_free(ctx):
    define(ctx, **THREE | {"range": "192.0.2.10-192.0.2.10"})
    first = created(ctx)
    waiting = created(ctx, wait_for_capacity_seconds=60)
    WaitQueue(ctx).advance()
    assert "is full" in stored(ctx, waiting).wait_reason

    remove(ctx, first)
    WaitQueue(ctx).advance()

    assert address_of(ctx, waiting) == "192.0.2.10"
    assert stored(ctx, waiting).request["networks"] == ["lan"]


def test_batch_shares_a_transaction_until_the_range_is_short(ctx):
    define(ctx, **THREE)
    two = [WaitingCreate(NAMESPACE, REQUEST, by=FLEET)] * 2

    assert [address_of(ctx, made) for made in create_batch(ctx, two)] == ["192.0.2.10", "192.0.2.11"]
    third, fourth = (alone() for alone in create_batch(ctx, two))
    assert (address_of(ctx, third), fourth.code) == ("192.0.2.12", "range_full")


def test_node_without_filter_gets_no_guest_until_the_filter_is_off(db, ctx):
    source = running(ctx, {})
    offer(ctx, "a", "lan", features=())
    define(ctx, **THREE)

    refusal = refused(create(ctx, PROD))
    assert refusal.counts == {"network_access": {"cannot_filter": 1}}
    assert "cannot filter" in refusal.detail
    with pytest.raises(Conflict, match="cannot filter"):
        fork(ctx, source.uuid, fork_request(stored(ctx, source)), by=FLEET)
    changes.update(db, "prod", {"filter": False}, by=FLEET)
    assert "filtered" not in stored(ctx, created(ctx, PROD)).request["interfaces"]["lan"]
    assert_replays(ctx, refusal.decision_id)


def test_range_that_moves_after_the_decision_gives_a_new_address(db, ctx):
    define(ctx, **THREE)
    late = overtaken(ctx, lambda: changes.update(db, "prod", {"range": "192.0.2.20-192.0.2.30"}, by=FLEET))

    assert address_of(ctx, created(late, PROD)) == "192.0.2.20"


def test_address_that_is_taken_after_the_probe_is_passed_over(ctx, monkeypatch):
    define(ctx, **THREE)
    created(ctx, naming("192.0.2.10"))
    monkeypatch.setattr(allocation.WITH_ROW, "scalar", lambda *_, **__: None)

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.11"


@pytest.mark.slow
def test_racing_creates_fill_a_range_and_share_no_address(maria):
    ctx = context(maria, scheduler_target_load="0")
    for name in "bcde":
        host(ctx, name, "lan")
    define(ctx, **THREE)
    processes = [process(maria) for _ in range(4)]

    def race(number):
        own = processes[number]
        body = PROD | {"placement": {"node": "abcd"[number]}, "unique_name": number % 2 == 0, "name": f"web{number}"}
        if number == 0:
            batch = [
                WaitingCreate(NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, placement={"node": "e"}), by=FLEET)
            ] * 2
            return [result() if callable(result) else result for result in create_batch(own, batch)]
        try:
            return [create(own, body | naming("192.0.2.11") if number == 1 else body)]
        except AddressTaken:
            return []

    with ThreadPoolExecutor(4) as pool:
        for trial in range(sized(10, soak=1000)):
            outcomes = [outcome for part in pool.map(race, range(4)) for outcome in part]
            admitted = [outcome for outcome in outcomes if isinstance(outcome, Created)]
            given = Counter(address_of(ctx, made) for made in admitted)
            assert given == {"192.0.2.10": 1, "192.0.2.11": 1, "192.0.2.12": 1}, (trial, outcomes)
            assert {outcome.code for outcome in outcomes if outcome not in admitted} == {"range_full"}
            for made in admitted:
                remove(ctx, made)
            if trial % 2:
                addresses.remove_free(maria)
            if trial % 20 == 19:
                for name in "bcde":
                    fleet_setup.publish(maria, name, config=ctx.configuration(), **ROOM)
    fleet_setup.assert_exact(maria)
