"""What a quota refuses and counts, and that dry runs, counts and remedies agree with it."""

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.checks import observed_domains
from fleet.ledger.plan import Plan, Postponed
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.resources import Amounts
from fleet.model.request import InstanceRequest, Reason
from fleet.services.access.authentication import Caller
from fleet.services.base.calls import NodeScope
from fleet.services.explaining.explain import explain
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.create import failed
from fleet.services.operations.creation.fork import fork
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.api.api_client import client_for
from tests.support.ledger import claim_setup, fleet_setup, gpu_setup, supply_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.ledger.network_setup import PROD, THREE, define, host
from tests.support.ledger.quota_setup import set_quota, used
from tests.support.rigs.attempts import settle
from tests.support.rigs.disk_setup import ARCHIVE, DATA, TwoNodes
from tests.support.services import fork_setup, placement_setup
from tests.support.services.placement_setup import create, created, refused
from tests.support.services.reschedule_setup import arrived, choose_destination, chosen, resize, running

SIZE = {"cpus": 2, "memory_mb": 64, "disk_gb": 3, "custom_resources": {"licence": 1}}
EXCEEDED = "quota_exceeded"


@pytest.fixture
def ctx(db):
    ctx = placement_setup.context(db)
    for name in ("n1", "n2"):
        supply_setup.node(ctx, name, licence=10)
    yield ctx
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize(
    ("name", "limit"), [("cpus", 5), ("memory_mb", 128), ("disk_gb", 8), ("instances", 2), ("licence", 2)]
)
def test_create_dry_run_and_capacity_agree(db, ctx, name, limit):
    first = created(ctx, SIZE)
    set_quota(db, **{name: limit})
    summary = capacity(ctx, NAMESPACE, InstanceRequest(**SIZE)).summary()
    assert (summary["fits"], summary["binds"]) == (1, f"quota {name}")
    created(ctx, SIZE)

    refusal = refused(create(ctx, SIZE))

    dry_run = explain(ctx, NAMESPACE, InstanceRequest(**SIZE))
    assert dry_run.charged_to["refuses"] == {"code": EXCEEDED, "detail": refusal.detail}
    assert refusal.code == EXCEEDED
    fleet_setup.delete(db, first.uuid)
    created(ctx, SIZE)


def test_refusal_has_figures_and_remedies(db, ctx):
    set_quota(db, cpus=3)
    created(ctx, SIZE)

    refusal = refused(create(ctx, SIZE))

    assert refusal.detail == "the namespace's quota has no room: cpus (limit 3, used 2, requested 2)"
    assert [remedy.advice for remedy in refusal.remedies()] == [
        "Ask for 1 vCPU instead of 2.",
        "Raise the namespace's quota from 3 to 4 vCPUs.",
        "Wait until the namespace has given up 1 vCPU.",
    ]


def test_quota_reserves_nothing_and_a_hard_claim_applies_too(db, ctx):
    ctx = placement_setup.context(db, claim_enforcement="hard")
    set_quota(db, "other", cpus=10**9)
    claim_setup.granted(db, NAMESPACE, 2, 1000, 100)
    set_quota(db, instances=1)
    created(ctx, SIZE)

    refusal = refused(create(ctx, SIZE))

    assert refusal.code == EXCEEDED
    assert [change["action"] for change in refusal.remedies()[0].change] == ["raise-quota", "grow-claim"]
    set_quota(db, instances=2)
    assert refused(create(ctx, SIZE)).code == "claim_exceeded"
    assert used(db, "instances") == 1


def test_gpus_count_cards_and_slices(db, ctx):
    set_quota(db, gpus=2)
    created(ctx, gpu_setup.node_with(db, "g1", "cards", count=4))
    one_slice = gpu_setup.node_with(db, "g2", "counted slices", count=4)
    last = created(ctx, one_slice)

    assert refused(create(ctx, one_slice)).code == EXCEEDED
    fleet_setup.delete(db, last.uuid)
    assert used(db, "gpus") == 1


def test_even_a_forced_fork_is_refused(db, ctx):
    source = running(ctx, {})
    set_quota(db, instances=1)

    for force in (False, True):
        assert refused(fork(ctx, source.uuid, fork_setup.body(), force=force, by=FLEET)).code == EXCEEDED


def test_quota_below_the_use_stops_only_that_growth(db, ctx):
    uuid = created(ctx, SIZE, cpus=4, external=True).uuid
    assert len(set_quota(db, cpus=1, memory_mb=128, licence=2).warnings) == 1

    resize_instance(ctx, uuid, {"cpus": 3, "memory_mb": 128}, resources={"licence": 2}, by=FLEET)

    assert [used(db, name) for name in ("cpus", "memory_mb", "licence")] == [3, 128, 2]
    assert refused(resize_instance(ctx, uuid, {"cpus": 4}, by=FLEET)).code == EXCEEDED
    assert refused(resize_instance(ctx, uuid, {}, resources={"licence": 3}, by=FLEET)).code == EXCEEDED


@pytest.mark.parametrize("reason", [Reason.MIGRATE, Reason.EVACUATE])
def test_moves_neither_meet_nor_use_the_quota(db, ctx, reason):
    moving = running(ctx, SIZE).uuid
    draft = created(ctx, SIZE)
    set_quota(db, cpus=0, instances=0, licence=0)

    chosen(choose_destination(ctx, moving, reason=reason))
    assert placement_setup.redirected(db, ctx, draft) not in {None, draft.node}

    assert (used(db, "cpus"), used(db, "licence")) == (4, 2)
    fleet_setup.assert_exact(db)
    arrived(db, moving)


def test_resize_that_moves_counts_the_larger_size_until_it_ends(db):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "small", cpus=2)
    uuid = running(ctx, {"cpus": 2, "memory_mb": 128}).uuid
    placement_setup.node(db, ctx, "large", cpus=16)
    set_quota(db, cpus=4)

    assert refused(resize(ctx, uuid, Amounts(5, 64))).code == EXCEEDED
    assert chosen(resize(ctx, uuid, Amounts(4, 64))).moves
    assert (used(db, "cpus"), used(db, "memory_mb")) == (4, 128)
    fleet_setup.assert_exact(db)
    fleet_setup.abort(db, uuid, "test")
    assert (used(db, "cpus"), used(db, "memory_mb")) == (2, 128)
    chosen(resize(ctx, uuid, Amounts(4, 64)))
    arrived(db, uuid)
    assert (used(db, "cpus"), used(db, "memory_mb")) == (4, 64)


def test_disk_covers_all_pools_and_a_moving_disk_counts_once(db, tmp_path):
    site = TwoNodes(db, tmp_path)
    assert set_quota(db, disk_gb=32).used["disk_gb"] == 32
    with site.client:
        for dry_run in (True, False):
            refusal = site.call("POST", "/disks", 403, name="more", size_gb=1, pool="bulk", dry_run=dry_run)
            assert refusal["code"] == EXCEEDED
        site.call("PATCH", "/disks/data", 403, size_gb=11)
        site.call("POST", "/disks/root/move", 200, pool="bulk", dry_run=True)
        site.call("POST", "/disks/root/move", pool="bulk")
        assert used(db, "disk_gb") == 32
        site.ends_with(DATA, ARCHIVE)
        site.call("DELETE", "/disks/archive")
        site.ends_with(DATA)
    assert used(db, "disk_gb") == 12


def test_waiting_create_meets_the_quota_at_its_admission(db):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "full", cpus=1)
    set_quota(db, instances=2)
    created(ctx)
    waiting = [created(ctx, wait_for_capacity_seconds=600).uuid for _ in range(2)]
    placement_setup.node(db, ctx, "new")

    WaitQueue(ctx).advance()

    assert sorted(instances.get(db, uuid).state for uuid in waiting) == ["creating", "pending"]


@pytest.mark.parametrize("shows_nodes", ["true", "false"])
def test_create_above_its_quota_does_not_wait_in_a_full_fleet(db, shows_nodes):
    ctx = placement_setup.context(db, show_nodes_to_tenants=shows_nodes)
    placement_setup.node(db, ctx, "full", cpus=1)
    set_quota(db, instances=1)
    created(ctx)

    with client_for(ctx, lambda: Caller(namespace=NAMESPACE, key="test")) as tenant:
        answer = tenant.post("/instances", json={"cpus": 1, "memory_mb": 64, "wait_for_capacity_seconds": 600})

    assert (answer.status_code, answer.json()["code"]) == (403, EXCEEDED)
    assert "instances (limit 1, used 1, requested 1)" in answer.json()["detail"]


def test_found_domain_is_counted_above_the_quota(db):
    found = fleet_setup.ask(fleet_setup.node(db, cpus=8), cpus=2)
    set_quota(db, cpus=0)

    assert observed_domains.record(db, found.placed(), Plan(instance=fleet_setup.new(found)))
    assert used(db, "cpus") == 2


def test_batch_goes_on_without_the_creates_above_their_quota(db):
    node_id = fleet_setup.node(db, cpus=8)
    set_quota(db, instances=1)
    set_quota(db, "other", instances=2)
    asks = [fleet_setup.ask(node_id, namespace=name) for name in (NAMESPACE, NAMESPACE, "other", "other")]

    outcomes = apply(db, [fleet_setup.plan_of(ask) for ask in asks])

    assert list(map(type, outcomes)) == [Admitted, Postponed, Admitted, Admitted]
    fleet_setup.assert_exact(db)


def failed_create(ctx, body):
    made = created(ctx, body)
    leased = operations.lease(ctx.database, made.operation_id, "worker", 60)
    NodeScope(ctx.database, ctx).call(failed, leased, "its snapshot is damaged", is_absent=True)
    return made


def test_failed_create_counts_as_an_instance_while_it_holds_an_address(db):
    ctx = placement_setup.context(db)
    host(ctx, "a", "dmz", "lan")
    define(ctx, **THREE)
    set_quota(db, instances=2, cpus=1)
    failed_create(ctx, {})
    first = failed_create(ctx, PROD)
    failed_create(ctx, PROD)

    refusal = refused(create(ctx, PROD))

    assert (refusal.code, used(db, "instances"), used(db, "cpus")) == (EXCEEDED, 2, 0)
    dry_run = explain(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **PROD))
    assert dry_run.charged_to["refuses"] == {"code": EXCEEDED, "detail": refusal.detail}
    deleting = delete_instance(ctx, first.uuid, None, by=FLEET)
    assert refused(create(ctx, PROD)).code == EXCEEDED
    assert settle(db, operations.lease(db, deleting.operation_id, "worker", 60))
    created(ctx, PROD)
    assert used(db, "instances") == 2
    fleet_setup.assert_exact(db)


def test_dry_run_and_create_name_the_same_cause_if_range_and_quota_are_full(db):
    ctx = placement_setup.context(db)
    host(ctx, "a", "lan")
    define(ctx, **THREE | {"range": "192.0.2.10-192.0.2.10"})
    set_quota(db, instances=1)
    created(ctx, PROD)

    refusal = refused(create(ctx, PROD))

    dry_run = explain(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **PROD))
    assert dry_run.charged_to["refuses"] == {"code": refusal.code, "detail": refusal.detail}
