"""What guests get: the latest figures from the ledger, and one guest's history from its node."""

from collections.abc import Iterable
from heapq import nlargest
from itertools import islice
from typing import Any, Final, NamedTuple

from pydantic import BaseModel, Field

from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.loads import LoadedGuest, guest_load_of
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict, WorkerUnavailable
from fleet.model.figures import whole_or_none
from fleet.model.lifecycle import InstanceState
from fleet.model.load import GuestLoad
from fleet.queue.questions import MALFORMED
from fleet.services.base.context import Context
from fleet.services.operations.node_queries import ask_node
from fleet.services.operations.submit import require_machine

GUESTS_AT_ONCE: Final = 5000
POINTS_MAX: Final = 200
WAIT_THREADS_MIN: Final = 0.01  # even an idle guest on an idle host waits a little
UNIX_SECONDS_MAX: Final = 2**33


class Top(NamedTuple):
    busiest: list[LoadedGuest]
    most_starved: list[LoadedGuest]
    total: int


class Point(NamedTuple):
    at_us: int
    load: GuestLoad


class History(NamedTuple):
    minutes: list[Point]
    ten_minutes: list[Point]


class _HistoryAnswer(BaseModel, defer_build=True):
    minutes: list[list[Any]] | None = Field(None, max_length=POINTS_MAX, fail_fast=True)
    ten_minutes: list[list[Any]] = Field([], max_length=POINTS_MAX, fail_fast=True)


def top(guests: Iterable[LoadedGuest], limit: int) -> Top:
    """Rank by CPU use, and by the wait of each vCPU, without holding all guests in memory."""
    busiest: list[LoadedGuest] = []
    starved: list[LoadedGuest] = []
    total = 0
    remaining = iter(guests)
    while page := list(islice(remaining, GUESTS_AT_ONCE)):
        total += len(page)
        busiest = nlargest(limit, busiest + page, key=lambda guest: guest.load.cpu_use or 0)
        waiting = [guest for guest in page if (guest.load.cpu_wait or 0) >= WAIT_THREADS_MIN]
        starved = nlargest(limit, starved + waiting, key=lambda guest: (guest.load.cpu_wait or 0) / max(guest.cpus, 1))
    return Top(busiest, starved, total)


def history(ctx: Context, instance: InstanceView) -> History:
    require_machine(instance)
    state = str(instance.state)
    node = node_registry.get(ctx.database, instance.node) if instance.node else None
    if node is None or instance.state is InstanceState.DELETED:
        raise Conflict(f"the instance is in state {state} and has no load history", state=state)
    # compat(0.2.0): its worker ignores `load`, and lists the domains whose uuid sorts after "g", which are none.
    question = {"load": instance.uuid, "node": node.name, "adopt": None, "requests": False, "after": "g"}
    answer = ask_node(ctx, node.node_id, question, _HistoryAnswer, state=state)
    if answer.minutes is None:
        raise Conflict("the instance's node keeps no load history; upgrade the node", state=state)
    return History(list(map(_point, answer.minutes)), list(map(_point, answer.ten_minutes)))


def _point(reported: list[Any]) -> Point:
    seconds = whole_or_none(reported[0]) if reported else None
    if seconds is None or seconds > UNIX_SECONDS_MAX:
        raise WorkerUnavailable(MALFORMED)
    return Point(seconds * 1_000_000, guest_load_of(reported[1:]))
