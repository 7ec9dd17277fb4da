"""A rescheduled instance keeps its GPU request and sleep setting, in place or on a new node."""

from __future__ import annotations

from typing import Any

import pytest

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import InvalidRequest
from fleet.model.hardware.gpu_inventory import GpuRequest
from fleet.services.base.context import Context
from fleet.services.operations.creation.fork import fork
from tests.support.ledger import fleet_setup
from tests.support.ledger.gpu_setup import bound, card
from tests.support.services import placement_setup, reschedule_setup
from tests.support.services.fork_setup import body
from tests.support.services.placement_setup import refused
from tests.support.services.reschedule_setup import choose_destination, chosen, resize, running

ASKED = {"cpus": 2, "memory_mb": 64, "gpus": 1, "gpu_kind": "a100", "sleep_after_idle_seconds": 60}


@pytest.fixture
def ctx(db: Database) -> Context:
    return placement_setup.context(db)


def node(db: Database, ctx: Context, name: str, *uuids: str, cpus: int = 8) -> int:
    node_id = fleet_setup.register(db, name, backend="simulated")
    figures: dict[str, Any] = {"cpus": cpus, "cpu_max_per_instance": 64, "memory_mb": 4096}
    fleet_setup.publish(db, name, config=ctx.configuration(), gpus=[card(uuid) for uuid in uuids], **figures)
    return node_id


def test_resize_in_place_keeps_gpus(db: Database, ctx: Context) -> None:
    node(db, ctx, "a", "GPU-a")
    one = running(ctx, ASKED)

    assert chosen(resize(ctx, one.uuid, Amounts(4, 128, 0))).moves is False
    assert bound(db) == {"GPU-a": one.uuid}
    (charge,) = charges.of_instance(db, one.uuid)
    assert (charge.gpus, charge.sleepy) == (GpuRequest(1, "a100", ""), True)
    fleet_setup.assert_exact(db)


@pytest.mark.matrix(for_each="db_url")
@pytest.mark.parametrize("how", ["resize", "migrate"])
@pytest.mark.parametrize("ends", ["settle", "abort"])
def test_moving_instance_holds_gpus_on_both_nodes_until_move_ends(
    db: Database, ctx: Context, how: str, ends: str
) -> None:
    a = node(db, ctx, "a", "GPU-a", cpus=2)
    one = running(ctx, ASKED)
    b = node(db, ctx, "b", "GPU-b")

    placed = chosen(resize(ctx, one.uuid, Amounts(4, 32, 0)) if how == "resize" else choose_destination(ctx, one.uuid))
    assert (placed.node, placed.moves) == ("b", True)
    assert bound(db) == {"GPU-a": one.uuid, "GPU-b": one.uuid}
    reschedule_setup.assert_replays(ctx, placed.decision_id)
    fleet_setup.assert_exact(db)
    if ends == "settle":
        reschedule_setup.arrived(db, one.uuid)
    else:
        assert fleet_setup.abort(db, one.uuid, "given up")
    assert bound(db) == ({"GPU-b": one.uuid} if ends == "settle" else {"GPU-a": one.uuid})
    asleep = [fleet_setup.row(db, node_id)["sleepy_memory_mb"] for node_id in (a, b)]
    assert asleep == ([0, 32 if how == "resize" else 64] if ends == "settle" else [64, 0])
    fleet_setup.assert_exact(db)


def test_move_without_free_gpu_is_refused(db: Database, ctx: Context) -> None:
    node(db, ctx, "a", "GPU-a")
    node(db, ctx, "b", "GPU-b")
    ones = [running(ctx, ASKED) for _ in range(2)]

    refusal = refused(choose_destination(ctx, ones[0].uuid))
    assert (refusal.code, refusal.stage) == ("out_of_capacity", "gpu")
    assert set(bound(db)) == {"GPU-a", "GPU-b"}
    fleet_setup.assert_exact(db)


def test_instance_with_gpus_cannot_be_forked(db: Database, ctx: Context) -> None:
    node(db, ctx, "a", "GPU-1", "GPU-2")
    one = running(ctx, ASKED)

    with pytest.raises(InvalidRequest, match="with GPUs cannot be forked"):
        fork(ctx, one.uuid, body(), force=True, by=FLEET)
    assert list(bound(db).values()) == [one.uuid]
    fleet_setup.assert_exact(db)
