"""Stored decisions replay bit for bit from the stored cluster view, neighbours and seed."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.history import decisions as stored
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.formats.record import encode_decision
from fleet.placement.pipeline import decide
from fleet.services.base.context import Context
from fleet.services.explaining import decisions
from fleet.services.explaining.decisions import replay_last
from fleet.services.operations.creation.create import Created
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.ledger import fleet_setup
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup
from tests.support.services.rule_setup import apart, move_of

DECISIONS = sized(100, soak=1000)
RELABEL_EVERY = DECISIONS // 4
NODES, ROLES = 12, 6


def racked(db: Database, ctx: Context) -> None:
    for at in range(NODES):
        labels = {"rack": f"r{at // 4}", "type": ("fast", "large")[at % 2]}
        placement_setup.node(db, ctx, f"n{at:02}", labels if at else {}, cpu_load_1=at / 10)


def body(draws: random.Random) -> dict[str, Any]:
    """A request body with neighbour rules, labels, or no constraints."""
    role, other = (f"r{draws.randrange(ROLES)}" for _ in range(2))
    has = {"resource": "virtual_machine", "operator": "has", "tags": {"role": other}}
    fast = {"resource": "metal_server", "operator": "has", "tags": {"type": "fast"}}
    choices: list[dict[str, Any]] = [
        {},
        {"tags": {"role": role}},
        apart(role),
        apart(role, within="rack"),
        {"tags": {"role": role}, "placement_rules": [{"any_of": [{**has, "within": "rack"}, fast]}]},
        {"tags": ["quiet"], "affinity": {"prefer_with_tag": [f"role={role}"], "prefer_without_tag": ["role"]}},
        {"affinity": {"require_with_tag": [f"role={role}"], "require_without_tag": [f"role={other}"]}},
        {"metadata": {"affinity": {f"role={role}": 3}}},
        {"placement": {"labels": {"type": "large"}}},
        {"placement": {"node": f"n{draws.randrange(NODES + 1):02}"}, **apart(role)},
    ]
    return draws.choice(choices)


@pytest.mark.slow
def test_recorded_decisions_replay_bit_for_bit(maria: Database) -> None:
    ctx, draws = placement_setup.context(maria), random.Random(20)
    racked(maria, ctx)
    live: list[str] = []
    for at in range(DECISIONS):
        outcome = placement_setup.create(ctx, body(draws))
        if isinstance(outcome, Created):
            live.append(outcome.uuid)
        if len(live) > 40:
            delete_instance(ctx, live.pop(draws.randrange(len(live))), None, by=FLEET)
        if at % RELABEL_EVERY == RELABEL_EVERY - 1:
            node_registry.update(maria, f"n{at // RELABEL_EVERY:02}", {"labels": {"rack": "r9"}}, by=FLEET)
    rows = [stored.get(maria, row["id"]) for row in fleet_setup.rows(maria, "SELECT id FROM decisions")]

    assert len(rows) == DECISIONS
    assert {row.outcome for row in rows if row} == {"placed", "refused"}
    assert sum(bool(row.neighbours) for row in rows if row) > DECISIONS // 2
    differ = [row.id for row in rows if row and encode_decision(decisions.replay(ctx.database, row)) != row.record]
    assert differ == []


def test_replay_progress_reports_decision_count(db: Database) -> None:
    ctx = placement_setup.context(db)
    racked(db, ctx)
    for _ in range(3):
        placement_setup.created(ctx, {})
    totals: list[int] = []
    judged: list[str] = []

    def begun(total: int) -> Callable[[], None]:
        totals.append(total)
        return lambda: judged.append("one")

    assert replay_last(db, 1000, progress=begun).same == 3
    assert replay_last(db, 2, progress=begun).same == 2
    assert (totals, len(judged)) == ([3, 2], 5)


def test_request_without_rules_reads_and_stores_no_neighbours(db: Database) -> None:
    ctx = placement_setup.context(db)
    racked(db, ctx)
    made = placement_setup.created(ctx, {"tags": {"role": "db"}, "placement": {"labels": {"rack": "r1"}}})

    assert fleet_setup.rows(db, "SELECT neighbours FROM decisions WHERE id = :id", id=made.decision_id) == [
        {"neighbours": None}
    ]
    assert not ctx.neighbours._known


def test_decision_sees_only_queried_instances_and_tags(db: Database) -> None:
    ctx = placement_setup.context(db)
    racked(db, ctx)
    db_one = placement_setup.created(ctx, {"tags": {"role": "db", "note": "long"}})
    placement_setup.created(ctx, {"tags": {"role": "web"}})
    made = placement_setup.created(ctx, apart("db"))
    row = stored.get(db, made.decision_id)
    assert row is not None

    seen = decisions.ViewReader(ctx.database).load(row).frame.instances
    assert {uuid: dict(one.tags) for uuid, one in seen.items()} == {db_one.uuid: {"role": "db"}}


def test_migration_uses_current_charge_and_excludes_own_instance(db: Database) -> None:
    ctx = placement_setup.context(db)
    racked(db, ctx)
    made = placement_setup.created(ctx, {**apart("db"), "cpus": 3})
    request = PlacementRequest.model_validate(
        {
            "cpus": 3,
            "memory_mb": 64,
            "namespace": fleet_setup.NAMESPACE,
            **apart("db"),
            "reason": Reason.MIGRATE,
            "instance": made.uuid,
        }
    )
    view = ctx.neighbours.around(ctx.views.view(), request, fresh_since=ctx.elapsed())
    decision = decide(request, view.cluster, 5)

    assert view.cluster.frame.instances[made.uuid].amounts.cpus == 3
    assert made.node not in decision.ranked
    assert len(decision.ranked) == NODES - 1
    assert decision.counts["scheduling_state"] == {"migration_source": 1}


def test_neighbours_are_updated_as_instances_move(db: Database) -> None:
    ctx = placement_setup.context(db)
    racked(db, ctx)
    made = placement_setup.created(ctx, apart("db"))
    request = PlacementRequest.model_validate(
        {"cpus": 1, "memory_mb": 64, "namespace": fleet_setup.NAMESPACE, **apart("db")}
    )

    def seen() -> list[tuple[str | None, str | None]]:
        found = ctx.neighbours.seen(ctx.views.view().cluster.frame, request)
        assert found is not None
        return [(one.node, one.incoming_node) for one in found.values()]

    to = next(name for name in ("n01", "n02") if name != made.node)
    (row,) = fleet_setup.rows(db, "SELECT id FROM nodes WHERE name = :name", name=to)
    assert seen() == [(made.node, None)]
    assert isinstance(fleet_setup.begin(db, move_of(db, made, row["id"], apart("db"))), Admitted)
    assert seen() == [(made.node, to)]
    assert fleet_setup.abort(db, made.uuid, "test")
    assert seen() == [(made.node, None)]
    assert isinstance(fleet_setup.begin(db, move_of(db, made, row["id"], apart("db"))), Admitted)
    assert fleet_setup.arrive(db, made.uuid)
    assert seen() == [(to, None)]
    delete_instance(ctx, made.uuid, None, by=FLEET)
    assert seen() == []
