"""Batched admission: one cluster view, one transaction, and a result of its own for each create."""

from __future__ import annotations

import asyncio
import json
import threading
from collections import Counter
from dataclasses import replace
from decimal import Decimal

import pytest
from structlog.testing import capture_logs

from fleet.api import batcher
from fleet.ledger.apply import apply
from fleet.ledger.plan import Postponed
from fleet.ledger.records.history import decisions
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.errors import DatabaseUnavailable, FleetError, IdempotencyMismatch, InvalidRequest, NoSuch
from fleet.model.request import InstanceRequest
from fleet.placement.formats.record import encode_decision
from fleet.services.base import view_cache
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining.decisions import ViewReader, replay
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from tests.support.databases import error_injection
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE, ask
from tests.support.races import batch_races
from tests.support.services import placement_setup


def waiting(namespace=NAMESPACE, key="", digest="d", **body):
    request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **body})
    return WaitingCreate(
        namespace, request, RetryKey(namespace=namespace, key=key, digest=digest) if key else None, by=FLEET
    )


def answers(results):
    found = []
    for result in results:
        try:
            found.append(result() if callable(result) else result)
        except FleetError as error:
            found.append(error)
    return found


def fleet(db, **cpus):
    ctx = placement_setup.context(db, scheduler_target_load="0", placement_strategy="binpack", claim_enforcement="hard")
    return ctx, {name: placement_setup.node(db, ctx, name, cpus=count) for name, count in cpus.items()}


def test_each_create_sees_earlier_charges_and_its_decision_replays(db):
    ctx, _ = fleet(db, a=2, b=2, c=2)
    woken = []

    results = create_batch(replace(ctx, wake=woken.append), [waiting(tags={"n": str(n)}) for n in range(7)])

    assert Counter(made.node for made in results[:6]) == {"a": 2, "b": 2, "c": 2}
    assert results[6]().code == "out_of_capacity"
    assert [wake.operation_uuid for wake in woken] == [made.operation_id for made in results[:6]]
    for number, made in enumerate(results[:6]):
        row = decisions.get(db, made.decision_id)
        assert ViewReader(db).load(row).frame.counter("used_cpus").sum() == number
        assert encode_decision(replay(db, row)) == row.record
    assert (
        len(fleet_setup.rows(db, "SELECT * FROM instance_tags"))
        == len(fleet_setup.events_of(db, "instance placed"))
        == 6
    )
    fleet_setup.assert_exact(db)


def test_batch_takes_no_more_than_the_measured_free_space_of_a_shared_storage(db):
    ctx = placement_setup.context(db, scheduler_target_load="0", placement_strategy="spread")
    for name in "abcd":
        placement_setup.node(db, ctx, name, storage="nfs", disk_free_gb=100, disk_reservation_gb=0)

    results = create_batch(ctx, [waiting(disk_gb=size) for size in (40, 40, 40, 20)])

    assert [isinstance(result, Created) for result in results] == [True, True, False, True]
    fleet_setup.assert_exact(db)


def test_planned_charge_changes_view_as_admission_changes_ledger(db):
    ctx, ids = fleet(db, a=8)
    plan = fleet_setup.plan_of(ask(ids["a"], cpus=3, memory_mb=70, disk_gb=5, sleepy=True, demand=Decimal("1.8")))
    expected = ctx.views.view().after(plan.charge).cluster.frame.ledger

    apply(db, [plan])
    assert ctx.views.peek().frame.ledger.tolist() == expected.tolist()


@pytest.mark.matrix
@pytest.mark.parametrize("count", [1, 3])
def test_own_charges_count_once_before_and_after_next_read(db, monkeypatch, count):
    monkeypatch.setattr(view_cache, "QUICK_SECONDS", 3600.0)
    ctx, _ = fleet(db, a=8)

    create_batch(ctx, [waiting()] * count)

    for fresh_since in (None, ctx.elapsed()):
        assert ctx.views.view(fresh_since=fresh_since).cluster.frame.counter("used_cpus").tolist() == [count]


@pytest.mark.parametrize("count", [1, 12])
def test_creates_take_two_round_trips_and_one_commit(maria, injector, count):
    node_ids = [fleet_setup.node(maria, cpus=8) for _ in range(3)]
    plans = [fleet_setup.plan_of(ask(node_id)) for node_id in (node_ids * 4)[:count]]

    with injector.at(None):
        assert {type(outcome) for outcome in apply(maria, plans)} == {Admitted}
    assert [step == "commit" for step in injector.steps if step != "next_result"] == [False, False, True]


def test_round_trips_of_a_batch_from_terraform_do_not_grow_with_its_size(maria, injector, monkeypatch):
    monkeypatch.setattr(view_cache, "QUICK_SECONDS", 3600.0)
    ctx, _ = fleet(maria)
    for name in "ab":
        placement_setup.node(maria, ctx, name, storage="nfs")
    fleet_setup.claim(maria, limit=(30, 30_000, 30))

    def round_trips(count):
        names = [f"web-{count}-{number}" for number in range(count)]
        with injector.at(None):
            results = create_batch(ctx, [waiting(key=name, name=name, unique_name=True, disk_gb=1) for name in names])
        assert {type(result) for result in results} == {Created}
        return len([step for step in injector.steps if step != "next_result"])

    with_cold_caches = round_trips(2)

    assert round_trips(24) <= with_cold_caches < 24
    fleet_setup.assert_exact(maria)


def test_only_the_creates_beyond_an_advisory_claim_are_over_it(db):
    node_id = fleet_setup.node(db, cpus=8)
    claim = fleet_setup.claim(db, limit=(2, 10, 0))

    outcomes = apply(db, [fleet_setup.plan_of(ask(node_id)) for _ in range(3)])

    assert [(outcome.payer, len(outcome.over_claim)) for outcome in outcomes] == [(claim, 0), (claim, 0), (claim, 1)]
    fleet_setup.assert_exact(db)


def test_refused_create_tries_next_node_without_affecting_batch(db):
    ctx, ids = fleet(db, a=4, b=100)
    fleet_setup.admitted(db, ask(ids["a"]))

    results = create_batch(
        placement_setup.overtaken(ctx, lambda: fleet_setup.admitted(db, ask(ids["a"]))), [waiting()] * 3
    )

    assert [made.node for made in results[:2]] == ["a", "a"]
    assert results[2]().node == "b"
    fleet_setup.assert_exact(db)


def test_locked_node_fails_no_create(maria):
    ctx, ids = fleet(maria, a=2, b=100)
    fleet_setup.admitted(maria, ask(ids["a"]))
    with maria.engine.connect() as holder:
        holder.exec_driver_sql(f"SELECT 1 FROM scheduler_node_capacity WHERE node_id = {ids['a']} FOR UPDATE")
        assert [made.node for made in answers(create_batch(ctx, [waiting()] * 3))] == ["b"] * 3
    fleet_setup.assert_exact(maria)


def test_error_reaches_only_create_that_caused_it(db):
    ctx, _ = fleet(db, a=8)

    found = answers(create_batch(ctx, [waiting(), waiting(strategy="nope"), waiting("gone"), waiting()]))

    assert [type(one) for one in found] == [Created, InvalidRequest, NoSuch, Created]
    assert len(fleet_setup.charged_to(db)) == 2
    fleet_setup.assert_exact(db)


def test_repeated_keys_get_first_response_without_splitting_batch(db):
    ctx, _ = fleet(db, a=8)
    (before,) = create_batch(ctx, [waiting(key="old")])

    results = create_batch(
        ctx, [*(waiting(key=key) for key in ("x", "y", "x", "old")), waiting(key="y", digest="other")]
    )

    assert [type(one) for one in results[:2]] == [Created, Created]
    assert answers(results[2:4]) == [results[0], before]
    with pytest.raises(IdempotencyMismatch):
        results[4]()
    assert len(fleet_setup.charged_to(db)) == 3


def test_key_written_concurrently_creates_one_instance(db):
    ctx, _ = fleet(db, a=8)
    first = []
    racing = placement_setup.overtaken(ctx, lambda: first.extend(create_batch(ctx, [waiting(key="x")])))

    found = answers(create_batch(racing, [waiting(key="x"), waiting(key="y")]))

    assert found[:1] == first
    assert fleet_setup.charged_to(db).keys() == {made.uuid for made in found}
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize(("claimed", "unclaimed"), [(2, 2), (3, 2), (2, 3)])
def test_claim_and_cluster_pay_their_own_creates_up_to_their_limits(db, claimed, unclaimed):
    ctx, _ = fleet(db, a=10)
    claim = fleet_setup.claim(db, namespace="claimant", limit=(2, 4096, 100))
    fleet_setup.claim(db, namespace="idle", limit=(6, 1, 1))

    results = create_batch(ctx, [waiting("claimant")] * claimed + [waiting()] * unclaimed)

    assert any(map(callable, results)) == (claimed + unclaimed > 4)
    assert sum(isinstance(one, Created) for one in answers(results)) == 4
    assert (fleet_setup.claim_row(db, claim)["used_cpus"], fleet_setup.unclaimed(db)[0]) == (2, 2)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("after", [False, True])
def test_connection_lost_at_any_step_writes_exactly_admitted_plans(maria, injector, after):
    node_id = fleet_setup.node(maria, cpus=100)

    def plans():
        return [fleet_setup.plan_of(ask(node_id)) for _ in range(3)]

    for step in range(injector.count(lambda: apply(maria, plans()))):
        before, batch = fleet_setup.charged_to(maria), plans()
        with injector.at(step, error_injection.lost(after=after)):
            outcomes = apply(maria, batch)
        assert injector.struck
        admitted = {
            plan.charge.instance_uuid for plan, one in zip(batch, outcomes, strict=True) if isinstance(one, Admitted)
        }
        assert fleet_setup.charged_to(maria).keys() - before.keys() == admitted
    fleet_setup.assert_exact(maria)


@pytest.mark.slow
def test_racing_batches_and_single_creates_oversell_nothing(maria):
    assert batch_races.oversold_trials(maria, 30) == 0


def test_new_creates_form_next_batch_and_overtake_stalled_batch(monkeypatch):
    batches, entered, released = [], threading.Event(), threading.Event()

    def admit(_ctx, creates):
        batches.append([create.namespace for create in creates])
        if len(batches) == 1:
            entered.set()
            assert released.wait(60)
            raise DatabaseUnavailable("away")
        return ["made", lambda: "made alone"]

    async def story():
        gatherer = batcher.Batcher(None)
        first = asyncio.create_task(gatherer.create(waiting("a"), 100))
        await asyncio.to_thread(entered.wait, 60)
        assert await asyncio.gather(*(gatherer.create(waiting(name), 100) for name in "bc")) == ["made", "made alone"]
        released.set()
        with pytest.raises(DatabaseUnavailable):
            await first

    monkeypatch.setattr(batcher, "create_batch", admit)
    asyncio.run(story())
    assert batches == [["a"], ["b", "c"]]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("failing", "message", "node"),
    [
        ("base.view_cache.ViewCache.view", "schedule could not read the capacity counters", None),
        ("scheduling.admit.apply", "instance placement write failed", "a"),
    ],
)
def test_batch_logs_lost_database_for_each_create(db, monkeypatch, failing, message, node):
    def unavailable(*_args, **_options):
        raise DatabaseUnavailable("connection lost")

    ctx, _ = fleet(db, a=2)
    monkeypatch.setattr(f"fleet.services.{failing}", unavailable)

    with capture_logs() as lines, pytest.raises(DatabaseUnavailable):
        create_batch(ctx, [waiting(), waiting(), waiting()])

    nodes = {line["object_id"]: line.get("node") for line in lines if line["event"] == message}
    assert list(nodes.values()) == [node, node, None]


def test_batch_that_is_rolled_back_is_logged_with_its_reason(db, log):
    node_id = fleet_setup.node(db, cpus=4)
    fleet_setup.claim(db, namespace="idle", limit=(3, 1, 1))

    assert apply(db, [fleet_setup.plan_of(ask(node_id)) for _ in range(2)]) == [Postponed()] * 2

    line = json.loads(log.getvalue().splitlines()[-1])
    assert line["event"] == "admission.batch_rolled_back"
    assert (line["creates"], line["reason"]) == (2, "the cluster guard refused")
