"""The load of a guest or a node over the last hour and day. The node keeps it, and is asked for it."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Any, Final, Generic, TypeVar

from pydantic import BaseModel, Field

from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.loads import guest_load_of
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import events
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict, WorkerSilent, WorkerUnavailable
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.figures import whole_or_none
from fleet.model.nodes.load import NODE_FRACTIONS, GuestLoad, NodeUse, reported_figures
from fleet.model.nodes.node import NodeState
from fleet.queue.questions import MALFORMED, Message
from fleet.services.base.context import Context
from fleet.services.operations.node.node_queries import ask_node
from fleet.services.operations.obstacles import require_machine

POINTS_MAX: Final = 200
UNIX_SECONDS_MAX: Final = 2**33
KEPT_SECONDS: Final = 86_400
MIGRATIONS_MAX: Final = 4
FORMER_NODE_SECONDS: Final = 1  # it may be rebooting, and must not hold up the recent figures

Load = TypeVar("Load")


@dataclass(frozen=True, slots=True)
class Point(Generic[Load]):
    at_us: int
    load: Load


@dataclass(frozen=True, slots=True)
class History(Generic[Load]):
    minutes: list[Point[Load]]
    ten_minutes: list[Point[Load]]
    sample_age_seconds: Decimal | None


class _HistoryAnswer(BaseModel, defer_build=True):
    minutes: list[list[Any]] = Field(max_length=POINTS_MAX, fail_fast=True)
    ten_minutes: list[list[Any]] = Field(max_length=POINTS_MAX, fail_fast=True)


def of_guest(ctx: Context, instance: InstanceView) -> History[GuestLoad]:
    require_machine(instance)
    state = str(instance.state)
    node = node_registry.get(ctx.database, instance.node) if instance.node else None
    if node is None or instance.state is InstanceState.DELETED:
        raise Conflict(f"the instance is in state {state} and has no load history", state=state)
    history = _fetch(ctx, node, {"load": instance.uuid}, guest_load_of, subject="the instance's node", state=state)
    wanted = {"load": instance.uuid, "answer_seconds": FORMER_NODE_SECONDS}
    for former in _former_nodes(ctx, instance):
        with suppress(Conflict, WorkerUnavailable):  # its part is a gap until it answers again
            earlier = _fetch(ctx, former, wanted, guest_load_of, subject="a former node", state=state)
            history = replace(
                history,
                minutes=_filled(history.minutes, earlier.minutes),
                ten_minutes=_filled(history.ten_minutes, earlier.ten_minutes),
            )
    return history


def _former_nodes(ctx: Context, instance: InstanceView) -> list[NodeView]:
    """Return the nodes that the guest has left within the time of its history, unless they are missing."""
    wanted = events.EventFilter(
        object_type="instance", object_id=instance.uuid, message="instance migrated", since_seconds=KEPT_SECONDS
    )
    migrations = events.search(ctx.database, wanted, limit=MIGRATIONS_MAX).events
    names = {event.payload["previous_node"] for event in migrations} - {instance.node}
    nodes = node_registry.named(ctx.database, list(names)) if names else []
    return [node for node in nodes if node.state is not NodeState.MISSING]


def _filled(points: list[Point[Load]], others: list[Point[Load]]) -> list[Point[Load]]:
    """Fill the gaps of `points` with the `others`."""
    by_time = {point.at_us: point for point in (*others, *points)}
    return [by_time[at_us] for at_us in sorted(by_time)]


def of_node(ctx: Context, node: NodeView) -> History[NodeUse]:
    return _fetch(ctx, node, {"node_load": True}, _node_use_of, subject="the node", state=str(node.state))


def _fetch(
    ctx: Context, node: NodeView, wanted: Message, load_of: Callable[[list[Any]], Load], *, subject: str, state: str
) -> History[Load]:
    """`subject` is what a refusal calls the node."""
    question = {**wanted, "node": node.name}
    try:
        answer = ask_node(ctx, node.node_id, question, _HistoryAnswer, state=state)
    except WorkerSilent:
        if node.state is NodeState.MISSING:
            raise WorkerSilent(f"{subject} is missing, so its load history is unavailable until it returns") from None
        raise
    return History(
        minutes=[Point(_start_us(point), load_of(point[1:])) for point in answer.minutes],
        ten_minutes=[Point(_start_us(point), load_of(point[1:])) for point in answer.ten_minutes],
        sample_age_seconds=node.sample_age_seconds,
    )


def _start_us(point: list[Any]) -> int:
    seconds = whole_or_none(point[0]) if point else None
    if seconds is None or seconds > UNIX_SECONDS_MAX:
        raise WorkerUnavailable(MALFORMED)
    return seconds * 1_000_000


def _node_use_of(reported: list[Any]) -> NodeUse:
    return NodeUse(*reported_figures(reported[: len(NodeUse._fields)], NODE_FRACTIONS))
