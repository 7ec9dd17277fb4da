"""The walk over ranked nodes on a real ledger: it continues after refusals, terminates, and reports the true cause."""

from __future__ import annotations

import itertools
import json
import threading
from dataclasses import replace
from decimal import Decimal
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes.samples import set_scheduling
from fleet.ledger.records import events, operations
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.placement.walk import DEADLINE_SECONDS, TRIES_MIN
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import Created, redirect
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.races import race_runner
from tests.support.services import rule_setup
from tests.support.services.placement_setup import context, create, created, node, overtaken, refused, walk_of

WAIVED = "no candidate admitted and some refused on demand alone, waiving demand guard"
GIB = 1024
MADE_WITH = Sql("UPDATE instances SET request = :request WHERE uuid = :uuid")


@pytest.mark.parametrize(
    ("collector", "lacks", "stage", "reason"),
    [
        ("disk_foreign", (), "sufficient_free_disk", "unknown_disk_foreign_gb"),
        ("domains", ("cpu_total_instance_vcpus",), "sufficient_idle_cpu", "unknown_cpu_total_instance_vcpus"),
    ],
)
def test_unmeasured_capacity_is_unknown_not_full(
    db: Database, collector: str, lacks: tuple[str, ...], stage: str, reason: str
) -> None:
    ctx = context(db)
    node(db, ctx, "n", cpus=8, failed={collector: "no answer"}, **dict.fromkeys(lacks))
    outcome = refused(create(ctx))

    assert outcome.counts == {stage: {reason: 1}}


def test_node_refused_by_guard_is_skipped_and_refusal_recorded(db: Database) -> None:
    ctx = context(db)
    full = node(db, ctx, "x", cpus=4)
    other = node(db, ctx, "y", cpus=4, cpu_load_1=2.0)
    late = overtaken(ctx, lambda: fleet_setup.admitted(db, ask(full, cpus=4)))
    outcome = created(late, cpus=2)

    assert outcome.node == "y"
    assert fleet_setup.charged_to(db)[outcome.uuid] == other
    first = walk_of(db, outcome.decision_id)[0]
    assert (first["node"], first["outcome"], first["failing_stage"]) == ("x", "refused", "node")
    assert [item["dimension"] for item in first["dimensions"]] == ["cpus"]
    fleet_setup.assert_exact(db)


def test_admission_sees_cordon_after_ranking(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "x", cpus=4)
    node(db, ctx, "y", cpus=4, cpu_load_1=2.0)

    assert created(overtaken(ctx, lambda: set_scheduling(db, "x", "cordoned", by=FLEET))).node == "y"


def test_out_of_capacity_when_all_candidates_fill_concurrently(db: Database) -> None:
    ctx = context(db)
    ids = [node(db, ctx, name, cpus=4) for name in ("x", "y", "z")]

    def fill() -> None:
        for node_id in ids:
            fleet_setup.admitted(db, ask(node_id, cpus=4))

    outcome = refused(create(overtaken(ctx, fill)))
    assert (outcome.code, outcome.transient) == ("out_of_capacity", True)
    fleet_setup.assert_exact(db)


def test_refusal_is_transient_or_names_permanent_limit(
    db: Database,
) -> None:
    ctx = context(db)
    node(db, ctx, "small", cpus=4)
    node(db, ctx, "large", cpus=8)
    for _ in range(12):
        created(ctx)
    passing = refused(create(ctx))
    never = refused(create(ctx, cpus=9))

    assert (passing.code, passing.transient) == ("out_of_capacity", True)
    assert (never.code, never.transient) == ("out_of_capacity", False)
    assert "8" in never.detail
    assert "cpu" in never.detail.lower()


def test_committed_memory_ranks_and_refuses_idle_looking_nodes(db: Database) -> None:
    ctx = context(db, cpu_overcommit_ratio="100", ram_overcommit_ratio="1.25")
    figures: dict[str, Any] = {"cpus": 32, "memory_mb": 64 * GIB, "cpu_load_1": 0.2, "memory_available": 40 * GIB}
    crowded = node(db, ctx, "a", **figures)
    quiet_figures = {**figures, "cpu_load_1": 0.4, "memory_available": 60 * GIB}
    quiet = node(db, ctx, "b", **quiet_figures)
    for node_id, gib in ((crowded, 78), (quiet, 16)):
        fleet_setup.settle(db, fleet_setup.admitted(db, ask(node_id, memory_mb=gib * GIB)))
    fleet_setup.publish(db, "a", config=ctx.configuration(), cpu_max_per_instance=1000, disk_gb=1000, **figures)
    fleet_setup.publish(db, "b", config=ctx.configuration(), cpu_max_per_instance=1000, disk_gb=1000, **quiet_figures)
    threads_answers: list[Created | Refusal] = []
    threads = [
        threading.Thread(target=lambda: threads_answers.append(create(ctx, memory_mb=16 * GIB))) for _ in range(3)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)

    assert [answer.node for answer in threads_answers if isinstance(answer, Created)] == ["b", "b", "b"]
    assert fleet_setup.used(db, crowded)[1] == 78 * GIB
    fleet_setup.assert_exact(db)


@pytest.mark.matrix
@pytest.mark.parametrize(("threads", "cpus"), [(1, 1), (2, 1), (2, 4), (4, 1), (4, 4)])
def test_idle_node_of_any_size_admits_on_first_walk_without_waiver(db: Database, threads: int, cpus: int) -> None:
    ctx = context(db, cpu_overcommit_ratio="3.0", scheduler_demand_per_vcpu="2.5")
    node_id = node(db, ctx, "n", cpus=threads)
    outcome = created(ctx, cpus=cpus)

    assert fleet_setup.events_of(db, WAIVED) == []
    assert not any("demand_waived" in step for step in walk_of(db, outcome.decision_id))
    assert Decimal(str(fleet_setup.row(db, node_id)["expected_demand"])) == cpus * Decimal("2.5")


@pytest.mark.vectors
def test_shakenfist_v22_seventeenth_is_admitted_with_waiver_event(db: Database) -> None:
    ctx = context(db, cpu_overcommit_ratio="3.0")
    node(db, ctx, "n", cpus=12)
    for _ in range(16):
        created(ctx)
    assert fleet_setup.events_of(db, WAIVED) == []
    last = created(ctx)

    (event,) = fleet_setup.events_of(db, WAIVED)
    assert event["object_id"] == last.uuid
    fleet_setup.assert_exact(db)


def test_guard_refusal_on_demand_alone_is_retried_with_waiver(db: Database) -> None:
    ctx = context(db)
    node_id = node(db, ctx, "n", cpus=8)
    late = "UPDATE scheduler_node_capacity SET expected_demand = 100 WHERE node_id = :node_id"
    outcome = created(overtaken(ctx, lambda: fleet_setup.execute(db, late, node_id=node_id)))

    assert walk_of(db, outcome.decision_id)[0]["outcome"] == "refused"
    assert len(fleet_setup.events_of(db, WAIVED)) == 1


@pytest.mark.slow
def test_sixty_racing_creates_for_sixty_places_all_succeed(maria: Database) -> None:
    ctx = context(maria, scheduler_target_load="0")
    node_id = node(maria, ctx, "n", cpus=60)
    answers: list[str] = []

    def until_placed() -> None:
        outcome = race_runner.until_known(lambda: rule_setup.until_answered(ctx, {}))
        answers.append("placed" if isinstance(outcome, Created) else f"{outcome.code}: {outcome.detail}")

    threads = [threading.Thread(target=until_placed) for _ in range(60)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(120)

    assert answers == ["placed"] * 60
    assert fleet_setup.used(maria, node_id)[0] == 60
    fleet_setup.assert_exact(maria)


def test_redirect_keeps_charged_amounts_after_overhead_change(db: Database) -> None:
    ctx = context(db, instance_overhead_mb="0")
    ids = {"x": node(db, ctx, "x", cpus=4), "y": node(db, ctx, "y", cpus=4)}
    first = created(ctx, memory_mb=100)
    cluster_config.store(db, "INSTANCE_OVERHEAD_MB", "64", by=FLEET)
    ctx.configuration.forget()
    leased = operations.lease(db, first.operation_id, "worker", 60)
    assert leased is not None
    second = redirect(ctx, leased, "unfit")

    assert second == ({"x", "y"} - {first.node}).pop()
    assert fleet_setup.used(db, ids[first.node]) == (0, 0, 0, 0)
    assert fleet_setup.used(db, ids[second])[1] == 100
    fleet_setup.assert_exact(db)


def test_reschedule_uses_cluster_strategy_if_own_is_uninstalled(db: Database) -> None:
    ctx = context(db)
    for name in ("x", "y"):
        node(db, ctx, name, cpus=4)
    first = created(ctx)
    made = {"uuid": first.uuid, "request": json.dumps({"cpus": 1, "memory_mb": 64, "strategy": "by-rack"})}
    db.unit(lambda conn: MADE_WITH.run(conn, made).rowcount)
    leased = operations.lease(db, first.operation_id, "worker", 60)
    assert leased is not None

    assert redirect(ctx, leased, "unfit") == ({"x", "y"} - {first.node}).pop()


def test_create_is_not_redirected_if_cluster_strategy_is_uninstalled(db: Database) -> None:
    ctx = context(db)
    for name in ("x", "y"):
        node(db, ctx, name, cpus=4)
    first = created(ctx)
    cluster_config.store(db, "PLACEMENT_STRATEGY", "by-rack", by=FLEET)
    ctx.configuration.forget()
    leased = operations.lease(db, first.operation_id, "worker", 60)
    assert leased is not None

    assert redirect(ctx, leased, "unfit") is None
    last_event = events.listing(db, "instance", first.uuid, limit=1, newest_first=True)[0]
    assert (last_event.payload["code"], last_event.payload["reason"]) == ("strategy_unavailable", "unfit")
    assert "'by-rack' of PLACEMENT_STRATEGY is not installed" in last_event.payload["message"]


def slow(ctx: Context) -> Context:
    """A process in which each reading of the clock comes after the walk's deadline."""
    readings = itertools.count()
    return replace(ctx, walk_seconds=DEADLINE_SECONDS, elapsed=lambda: ctx.elapsed() + next(readings))


def fleet_that_fills(db: Database, nodes: int, filled: int) -> Context:
    """The best `filled` nodes lose their room between the decision and the first try."""
    ctx = context(db, placement_strategy="best-fit")
    node_ids = [node(db, ctx, f"n{number:02}", cpus=4) for number in range(nodes)]  # equal, so ranked by name

    def fill() -> None:
        for node_id in node_ids[:filled]:
            fleet_setup.admitted(db, ask(node_id, cpus=4))

    return overtaken(ctx, fill)


@pytest.mark.parametrize("filled", [0, 1, TRIES_MIN - 1])
def test_slow_process_goes_on_to_a_node_with_room(maria: Database, filled: int) -> None:
    """SQLite has no deadline."""
    made = created(slow(fleet_that_fills(maria, filled + 1, filled)))

    assert made.node == f"n{filled:02}"
    assert len(walk_of(maria, made.decision_id)) == filled


def test_slow_process_gives_up_after_the_least_number_of_tries(maria: Database) -> None:
    refusal = refused(create(slow(fleet_that_fills(maria, TRIES_MIN + 1, TRIES_MIN)), {}))

    assert (refusal.code, refusal.extra["refused"]) == ("placement_busy", TRIES_MIN)
