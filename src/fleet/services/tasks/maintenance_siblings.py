"""Which siblings keep a maintenance from stopping the guests of a node.

| a sibling on another node                          | cause    | the node                                          |
|----------------------------------------------------|----------|---------------------------------------------------|
| was stopped by this maintenance, and does not run  | stopped  | waits                                             |
| should run and does not, for another reason        | down     | is left out once no other node can go             |
| is starting, or its node does not confirm it       | doubtful | likewise, but not within `DOUBT_SECONDS`          |
| runs again, but not yet for the settle time        | settling | waits                                             |
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records import kin, maintenance_guests, tasks
from fleet.ledger.records.instances import InstanceView
from fleet.model.lifecycle import InstanceState
from fleet.model.maintenance import RESTARTED, WAIVED, Options
from fleet.model.siblings import Kin, SiblingIndex
from fleet.model.task import Task
from fleet.services.base.context import Context
from fleet.services.tasks import steps
from fleet.services.tasks.guest_health import GuestHealth, GuestHistory

DOUBT_SECONDS: Final = 120


class Cause(IntEnum):
    """Of several causes, the first decides what becomes of the node."""

    STOPPED = auto()
    DOWN = auto()
    DOUBTFUL = auto()
    SETTLING = auto()


@dataclass(frozen=True, slots=True, order=True, kw_only=True)
class Obstacle:
    cause: Cause
    why: str
    sibling: str  # its uuid
    ends_at_us: int = 0  # only while it settles


class Siblings:
    """Reads the tags and rules of each namespace once."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._indexes: dict[str, SiblingIndex] = {}
        self._kin: dict[str, Kin] = {}

    def of(self, instance: InstanceView) -> set[str]:
        if instance.namespace not in self._indexes:
            found = kin.of_namespace(self._db, instance.namespace)
            self._indexes[instance.namespace] = SiblingIndex(found)
            self._kin |= {relative.uuid: relative for relative in found}
        own = self._kin.get(instance.uuid)
        return self._indexes[instance.namespace].of(own) if own else set()


class StopCheck:
    """Judges the stops of the given guests, by node. It keeps what it has read, so it serves one decision only."""

    def __init__(
        self, ctx: Context, task: Task, guests: Iterable[InstanceView], siblings: Siblings | None = None
    ) -> None:
        db = ctx.database
        self._health = GuestHealth(ctx, asks_nodes=bool(task.id))  # a dry run must not wait for a dead node
        self._options = Options.of(task)
        self._stopped_on = maintenance_guests.nodes_by_uuid(db)
        self._task = tasks.get(db, task.id) or task  # read second, because a restarted guest passes from there to here
        self._drained = maintenance_nodes.drained(db, task.id)
        siblings = siblings or Siblings(db)
        self._homes: dict[str, str] = {}
        self._siblings_by_node: dict[str, set[str]] = {}
        for guest in guests:
            if guest.node and guest.state in {InstanceState.RUNNING, InstanceState.CREATING}:
                self._homes[guest.uuid] = guest.node
                self._siblings_by_node.setdefault(guest.node, set()).update(siblings.of(guest))

    def apart(self) -> dict[str, set[str]]:
        """Return for each node the nodes that may not share its wave."""
        return {
            node: {self._homes[uuid] for uuid in uuids if uuid in self._homes} - {node}
            for node, uuids in self._siblings_by_node.items()
        }

    def obstacles(self) -> dict[str, list[Obstacle]]:
        """Return the nodes that may not go now, each with its deciding obstacle first."""
        by_node: dict[str, list[Obstacle]] = {}
        judged: dict[str, Obstacle | None] = {}
        for node, uuids in self._siblings_by_node.items():
            waived = self._task.params.get(WAIVED, {}).get(node, ())
            for uuid in sorted(uuids.difference(waived)):
                sibling = self._health.read(uuid)
                if sibling is None or sibling.instance.node == node:
                    continue
                if uuid not in judged:
                    judged[uuid] = self._judge(sibling)
                if obstacle := judged[uuid]:
                    by_node.setdefault(node, []).append(obstacle)
        return {node: sorted(obstacles) for node, obstacles in by_node.items()}

    def _judge(self, sibling: GuestHistory) -> Obstacle | None:
        instance = sibling.instance
        uuid = instance.uuid
        subject = f"the sibling {sibling.name}" + (f" on {instance.node}" if instance.node else "")
        down = self._health.down(sibling)
        restarted_at_us = self._task.params.get(RESTARTED, {}).get(uuid)
        if down or uuid in self._stopped_on:
            why = f"{subject} {down.why if down else 'is stopped for maintenance'}"
            if restarted_at_us or self._stopped_on.get(uuid) in self._drained:
                return Obstacle(cause=Cause.STOPPED, why=why, sibling=uuid)
            cause = Cause.DOUBTFUL if down and down.may_pass else Cause.DOWN
            return None if self._options.ignore_down_siblings else Obstacle(cause=cause, why=why, sibling=uuid)
        if restarted_at_us is None or instance.state is not InstanceState.RUNNING:
            return None
        ends_at_us = self._options.settled_at_us(max(restarted_at_us, sibling.booted_at_us))
        if ends_at_us <= self._task.read_at:
            return None
        why = f"{subject} runs again, and gets {self._options.settle_seconds} s to settle"
        return Obstacle(cause=Cause.SETTLING, why=why, sibling=uuid, ends_at_us=ends_at_us)


def hopeless(obstacles: Mapping[str, Sequence[Obstacle]], idle_seconds: float) -> list[str]:
    """Return the nodes to leave out while none can go. `idle_seconds`: since a node has last changed its state."""
    causes = {node: found[0].cause for node, found in obstacles.items()}
    passing = {Cause.SETTLING, Cause.DOUBTFUL} if idle_seconds < DOUBT_SECONDS else {Cause.SETTLING}
    if passing.intersection(causes.values()):  # that node goes first, and the sibling may be back by then
        return []
    return [node for node, cause in causes.items() if cause is not Cause.STOPPED]


def why_waiting(node: str, obstacles: Sequence[Obstacle]) -> str:
    return f"{_in_words(obstacles)}; `fleet maintenance proceed {node}` stops the node's guests anyway"


def why_left_out(obstacles: Sequence[Obstacle]) -> str:
    return f"{_in_words(obstacles)}; a maintenance with --ignore-down-siblings stops the node's guests anyway"


def _in_words(obstacles: Sequence[Obstacle]) -> str:
    return steps.listed([obstacle.why for obstacle in obstacles])
