"""Rescheduling helpers: running instances on a real ledger, move completion and decision replay."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from fleet.cli.capacity.decide import decide_files
from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan, SettleCharge, SettleMove, Written
from fleet.ledger.records.history import decisions
from fleet.ledger.records.instances import InstanceChange
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState
from fleet.model.request import Reason
from fleet.placement.formats.record import encode_decision
from fleet.services.base.context import Context
from fleet.services.explaining import decisions as replays
from fleet.services.operations.creation.create import Created
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import Chosen
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup


def running(ctx: Context, body: Mapping[str, Any], namespace: str = fleet_setup.NAMESPACE) -> Created:
    """Create an instance and confirm its domain as running."""
    made = placement_setup.created(ctx, body, namespace)
    runs(ctx, made.uuid)
    return made


def runs(ctx: Context, uuid: str) -> None:
    proved = InstanceChange(uuid=uuid, states={InstanceState.CREATING}, to_state=InstanceState.RUNNING)
    assert apply(ctx.database, [Plan(charge=SettleCharge(uuid), changes=(proved,))]) == [Written()]


def chosen(outcome: Chosen | Refusal) -> Chosen:
    assert isinstance(outcome, Chosen), outcome
    return outcome


def arrived(db: Database, uuid: str, overhead_mb: int = 0) -> None:
    """Complete a move: the instance takes the node and size of its incoming charge."""
    (incoming,) = [charge for charge in charges.of_instance(db, uuid) if charge.role == "incoming"]
    size = replace(incoming.amounts, memory_mb=incoming.amounts.memory_mb - overhead_mb)
    moved = InstanceChange(uuid=uuid, node_id=incoming.node_id, size=size)
    assert apply(db, [Plan(charge=SettleMove(uuid), changes=(moved,))]) == [Written()]


def holds(db: Database, uuid: str) -> dict[str, tuple[int, Amounts]]:
    """Which node each of its charges is on, and how much it is, by role."""
    return {charge.role: (charge.node_id, charge.amounts) for charge in charges.of_instance(db, uuid)}


def assert_replays(ctx: Context, decision_id: str | None) -> decisions.DecisionRow:
    """Check that the decision replays bit for bit from its stored inputs and from the files for `fleet decide`."""
    assert decision_id is not None
    row = decisions.get(ctx.database, decision_id)
    assert row is not None
    replayed = replays.replay(ctx.database, row)
    assert encode_decision(replayed) == row.record
    inputs = replays.saved_inputs(ctx.database, row)
    with TemporaryDirectory() as folder:
        files = {name: Path(folder) / f"{name}.json" for name in ("snapshot", "request")}
        for name, file in files.items():
            file.write_text(json.dumps(inputs[name]))
        answer, _ = decide_files(str(files["snapshot"]), str(files["request"]), inputs["seed"])
    answer.pop("remedies", None)
    assert answer == replayed.as_dict()
    return row


def event_of(db: Database, uuid: str, message: str) -> dict[str, Any]:
    found = [row for row in fleet_setup.events_of(db, message) if row["object_id"] == uuid]
    assert found, message
    return dict(json.loads(found[-1]["payload"]))


def resize(ctx: Context, uuid: str, target: Amounts) -> Chosen | Refusal:
    """Change only the charge: in place if the increase fits, else as the beginning of a move without an operation."""
    current, amounts, request = reschedule.resize_request(ctx, uuid, target)
    if amounts == current.charge.amounts:
        return Chosen(current.charge.node_id, current.node, None, moves=False)
    planner = partial(reschedule.resize_plan, ctx, current)
    return _unless_outdated(reschedule.place_again(ctx, current, request, amounts, planner))


def choose_destination(
    ctx: Context,
    uuid: str,
    *,
    reason: Reason = Reason.MIGRATE,
    node: str | None = None,
    destinations: Sequence[str] | None = None,
) -> Chosen | Refusal:
    """Reserve another node, without an operation."""
    current, request = reschedule.move_request(ctx, uuid, reason, node=node, destinations=destinations)
    planner = partial(reschedule.move_plan, current, reason)
    if node is not None:
        planner = partial(reschedule.named_move_plan, ctx, current, reason)
    return _unless_outdated(reschedule.place_again(ctx, current, request, current.charge.amounts, planner))


def _unless_outdated(result: Chosen | Refusal | Outdated) -> Chosen | Refusal:
    if isinstance(result, Outdated):
        raise Conflict("the instance changed, was deleted or failed while a node was chosen for it")
    return result
