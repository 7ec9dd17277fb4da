"""Which siblings keep a maintenance from stopping the guests of a node.

| a sibling on another node                          | cause    | the node                                          |
|----------------------------------------------------|----------|---------------------------------------------------|
| was stopped by this maintenance, and does not run  | stopped  | waits                                             |
| should run and does not, for another reason        | down     | is left out once no other node can go             |
| is starting, or its node does not confirm it       | doubtful | likewise, but not within `DOUBT_SECONDS`          |
| runs again, but not yet for the settle time        | settling | waits                                             |

Each further boot begins the settle time anew. After more than `REBOOTS_MAX`, the maintenance's stop no longer counts as
the cause, and a sibling that has not settled is down. So reboots can neither prolong the wait nor cost a second guest.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records.instance_queries import kin
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.task_state import maintenance_guests, tasks
from fleet.model.lifecycle import InstanceState
from fleet.model.scheduling.siblings import Group, SiblingIndex
from fleet.model.tasks.maintenance import Options
from fleet.model.tasks.task import Task
from fleet.model.tasks.task_params import MaintenanceParams
from fleet.services.base.context import Context
from fleet.services.tasks import steps
from fleet.services.tasks.guest_health import GuestHealth, GuestHistory

DOUBT_SECONDS: Final = 120
REBOOTS_MAX: Final = 3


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
    needs_help: bool = False  # it will not run again by itself


class Siblings:
    """Reads the tags and rules of each namespace once."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._indexes: dict[str, SiblingIndex] = {}

    def group_of(self, instance: InstanceView) -> Group:
        if instance.namespace not in self._indexes:
            self._indexes[instance.namespace] = SiblingIndex(kin.of_namespace(self._db, instance.namespace))
        return self._indexes[instance.namespace].group_of(instance.uuid)


class StopCheck:
    """Judges the stops of the given guests, by node. It keeps what it has read, so it serves one decision only."""

    def __init__(
        self, ctx: Context, task: Task, guests: Iterable[InstanceView], siblings: Siblings | None = None
    ) -> None:
        db = ctx.database
        self._health = GuestHealth(ctx, asks_nodes=bool(task.id))  # a dry run must not wait for a dead node
        self._options = Options.of(task.details)
        self._stopped_on = maintenance_guests.nodes_by_uuid(db)
        self._task = tasks.get(db, task.id) or task  # read second, because a restarted guest passes from there to here
        self._drained = maintenance_nodes.drained(db, task.id)
        siblings = siblings or Siblings(db)
        self._homes: dict[str, str] = {}
        self._nodes_by_group: defaultdict[Group, set[str]] = defaultdict(set)
        for guest in guests:
            if guest.node and guest.state in {InstanceState.RUNNING, InstanceState.CREATING}:
                self._homes[guest.uuid] = guest.node
                self._nodes_by_group[siblings.group_of(guest)].add(guest.node)

    def apart(self) -> dict[str, set[str]]:
        """Return for each node the nodes that may not share its wave."""
        kept_apart: dict[str, set[str]] = {}
        for group, nodes in self._nodes_by_group.items():
            homes = {self._homes[uuid] for uuid in group if uuid in self._homes}
            for node in nodes:
                kept_apart.setdefault(node, set()).update(homes - {node})
        return kept_apart

    def obstacles(self) -> dict[str, list[Obstacle]]:
        """Return the nodes that may not go now, each with its deciding obstacle first."""
        by_node: defaultdict[str, set[Obstacle]] = defaultdict(set)
        for group, nodes in self._nodes_by_group.items():
            for sibling in filter(None, map(self._health.read, sorted(group))):
                if not any(self._counts_for(node, sibling) for node in nodes):  # its node need not be asked
                    continue
                obstacle = self._judge(sibling)
                if obstacle is None:
                    continue
                for node in nodes:
                    if self._counts_for(node, sibling):
                        by_node[node].add(obstacle)
        return {node: sorted(by_node[node]) for node in sorted(by_node)}

    def _counts_for(self, node: str, sibling: GuestHistory) -> bool:
        waived = MaintenanceParams.of(self._task.params).waived_on(node)
        return sibling.instance.node != node and sibling.instance.uuid not in waived

    def _judge(self, sibling: GuestHistory) -> Obstacle | None:
        instance = sibling.instance
        uuid = instance.uuid
        subject = f"the sibling {sibling.name}" + (f" on {instance.node}" if instance.node else "")
        down = self._health.down(sibling)
        restarted_at_us = MaintenanceParams.of(self._task.params).restarted.get(uuid)
        reboots = sibling.boots_after(restarted_at_us) if restarted_at_us else []
        keeps_rebooting = len(reboots) > REBOOTS_MAX
        if down or uuid in self._stopped_on:
            why = f"{subject} {down.why if down else 'is stopped for maintenance'}"
            needs_help = down is not None and not down.may_pass
            if (restarted_at_us and not keeps_rebooting) or self._stopped_on.get(uuid) in self._drained:
                return Obstacle(cause=Cause.STOPPED, why=why, sibling=uuid, needs_help=needs_help)
            cause = Cause.DOUBTFUL if down and down.may_pass else Cause.DOWN
            obstacle = Obstacle(cause=cause, why=why, sibling=uuid, needs_help=needs_help)
            return None if self._options.ignore_down_siblings else obstacle
        if restarted_at_us is None or instance.state is not InstanceState.RUNNING:
            return None
        ends_at_us = self._options.settled_at_us(max(reboots, default=restarted_at_us))
        if ends_at_us <= self._task.read_at:
            return None
        if keeps_rebooting:
            why = f"{subject} keeps rebooting"
            return None if self._options.ignore_down_siblings else Obstacle(cause=Cause.DOWN, why=why, sibling=uuid)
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
    remedy = "; start or repair what is down" if any(obstacle.needs_help for obstacle in obstacles) else ""
    return f"{_in_words(obstacles)}{remedy}; `fleet maintenance proceed {node}` stops the node's guests anyway"


def why_left_out(obstacles: Sequence[Obstacle]) -> str:
    return (
        f"{_in_words(obstacles)}; start or repair what is down before the next maintenance; "
        "a maintenance with --ignore-down-siblings stops the node's guests anyway"
    )


def _in_words(obstacles: Sequence[Obstacle]) -> str:
    return steps.listed([obstacle.why for obstacle in obstacles])
