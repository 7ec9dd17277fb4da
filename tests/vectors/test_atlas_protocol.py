"""Numbered vectors of the Atlas protocol: move reservations, three attempts, and trying further candidates."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.model.capacity.admission import Admitted
from fleet.placement.walk import BACKOFF_SECONDS
from fleet.services.base.context import Context
from tests.support.databases.row_locks import open_transaction
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.services import placement_setup

pytestmark = pytest.mark.vectors

HOLD = "UPDATE scheduler_node_capacity SET generation = generation"


@pytest.mark.parametrize("ends", [fleet_setup.arrive, lambda db, uuid: fleet_setup.abort(db, uuid, "the node refused")])
def test_atlas_v09_move_reserves_full_destination_only_until_it_ends(
    db: Database, ends: Callable[[Database, str], bool]
) -> None:
    """The document's ten statuses map to four states: not chosen yet, in progress, arrived, aborted."""
    here, there = (fleet_setup.node(db, name, cpus=8, memory_mb=8192, disk_gb=80) for name in ("a", "b"))
    uuid = fleet_setup.admitted(db, ask(here, cpus=2, memory_mb=2048, disk_gb=20))
    fleet_setup.settle(db, uuid)
    assert fleet_setup.used(db, there)[:3] == (0, 0, 0)

    move = ask(there, cpus=2, memory_mb=2048, disk_gb=20, instance_uuid=uuid)
    assert isinstance(fleet_setup.begin(db, move), Admitted)
    assert [fleet_setup.used(db, node_id)[:3] for node_id in (here, there)] == [(2, 2048, 20)] * 2

    assert ends(db, uuid)
    left = [fleet_setup.used(db, node_id)[:3] for node_id in (here, there)]
    assert sorted(left) == [(0, 0, 0), (2, 2048, 20)]
    assert not ends(db, uuid)
    assert [fleet_setup.used(db, node_id)[:3] for node_id in (here, there)] == left


class Watched:
    """A context that records its cluster view reads, pauses and random draws."""

    def __init__(self, ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
        self.fresh: list[bool] = []
        self.pauses: list[float] = []
        self.most: list[float] = []
        view, uniform = ctx.views.view, ctx.uniform

        def viewed(**asked: Any) -> Any:
            self.fresh.append(asked["fresh_since"] is not None)
            return view(**asked)

        def drawn(low: float, high: float) -> float:
            if isinstance(high, float):
                self.most.append(high)
            return uniform(low, high)

        monkeypatch.setattr(ctx.views, "view", viewed)
        self.ctx = replace(ctx, sleep=self.pauses.append, uniform=drawn)


def test_atlas_v22_three_attempts_on_locked_nodes_end_busy(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    ctx = placement_setup.context(maria)
    for name in ("a", "b", "c"):
        placement_setup.node(maria, ctx, name)
    watched = Watched(ctx, monkeypatch)

    with open_transaction(maria) as conn:
        conn.exec_driver_sql(HOLD)
        outcome = placement_setup.refused(placement_setup.create(watched.ctx, {}))

    assert (outcome.code, outcome.transient) == ("placement_busy", True)
    # Three walks and one more read: locks say nothing about capacity, so the refusal reports committed use.
    assert watched.fresh == [False, True, True, True]
    assert watched.most == [BACKOFF_SECONDS, 2 * BACKOFF_SECONDS] == [0.02, 0.04]
    assert all(0 <= pause <= most for pause, most in zip(watched.pauses, watched.most, strict=True))
    assert fleet_setup.charged_to(maria) == {}


def test_atlas_v24_decided_capacity_refusals_do_not_end_walk(db: Database) -> None:
    """The document stops after sixteen and calls the pool full although the next node fits."""
    ctx = placement_setup.context(db)
    full = [placement_setup.node(db, ctx, f"full{at:02d}", cpus=4, cpu_load_1=0.0) for at in range(17)]
    last = placement_setup.node(db, ctx, "last", cpus=4, cpu_load_1=2.0)
    late = placement_setup.overtaken(ctx, lambda: [fleet_setup.admitted(db, ask(node_id, cpus=4)) for node_id in full])
    made = placement_setup.created(late, {"cpus": 2})

    tries = placement_setup.walk_of(db, made.decision_id)
    assert fleet_setup.charged_to(db)[made.uuid] == last
    assert [step["outcome"] for step in tries][:17] == ["refused"] * 17
    fleet_setup.assert_exact(db)
