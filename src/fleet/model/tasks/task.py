"""A task moves many instances, for example to drain a node. A preview is a task that is not stored."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Final, Self

from fleet.model.access.actor import Actor, is_routine
from fleet.model.tasks.task_params import DrainDetails, EvacuationDetails, RebalanceDetails

DEADLINE_SECONDS: Final = 2 * 3600
DEADLINE_SECONDS_MAX: Final = 30 * 86_400
PARALLEL: Final = 2  # concurrent migrations from one node, unless a drain asks for another number
PARALLEL_MAX: Final = 64
PICK_UP_SECONDS: Final = 60  # for the destination's worker to take a move


class TaskKind(StrEnum):
    DRAIN = "drain"
    EVACUATE = "evacuate"
    REBALANCE = "rebalance"
    MAKE_ROOM = "make_room"
    MAINTENANCE = "maintenance"


class TaskState(StrEnum):
    PLANNED = "planned"  # a preview
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


class MoveState(StrEnum):
    PLANNED = "planned"
    WAITING = "waiting"  # it cannot start yet, and `why` gives the reason
    MOVING = "moving"  # it ends with its operation
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"
    SKIPPED = "skipped"  # a rebalance has dropped it, because the fleet has changed


UNSTARTED: Final = (MoveState.PLANNED, MoveState.WAITING)


@dataclass(frozen=True, kw_only=True)
class Move:
    position: int  # identifies the move within its task
    instance_uuid: str
    name: str
    namespace: str
    source: str
    destination: str | None = None
    state: MoveState = MoveState.PLANNED
    why: str = ""
    operation_id: str | None = None
    attempts: int = 0
    retry_at: int = 0
    was_cancel_requested: bool = False  # of its operation; a fence cancels a move without a request
    waits_for: str | None = None  # the `DiskWait` of its operation; it is not stored with the move
    disk_wait: str = ""  # likewise: that wait in words, until the operation ends
    throttle_percent: int = 0  # likewise
    details: Mapping[str, Any] = field(default_factory=dict)  # the API shows them; see `task_params.py`

    @property
    def failed_on(self) -> str | None:
        """The destination of the last attempt, while the move waits for the next one."""
        return self.destination if self.attempts else None

    def started(self, task: "Task", destination: str, operation_id: str) -> Self:
        return replace(
            self,
            state=MoveState.MOVING,
            destination=destination,
            operation_id=operation_id,
            attempts=self.attempts + 1,
            retry_at=task.read_at + PICK_UP_SECONDS * 1_000_000,
        )


@dataclass(frozen=True, kw_only=True)
class Task:
    kind: TaskKind
    node: str = ""  # empty if the task concerns the whole fleet
    moves: tuple[Move, ...] = ()
    expected_seconds: int | None = None
    details: Mapping[str, Any] = field(default_factory=dict)  # the API shows them; see `task_params.py`
    params: Mapping[str, Any] = field(default_factory=dict)  # the API hides them
    by: Actor
    reason: str = ""
    state: TaskState = TaskState.PLANNED
    # The ledger sets the remaining fields.
    id: str = ""
    lease_number: int = 0  # of the reconciler that may advance it
    created_at: int | None = None
    deadline_at: int | None = None
    finished_at: int | None = None
    read_at: int = 0

    @property
    def overdue(self) -> bool:
        return self.deadline_at is not None and self.read_at >= self.deadline_at

    @property
    def is_in_wave(self) -> bool:
        """Whether it is a drain of a maintenance. Such a drain moves no pin, and leaves stopped guests alone."""
        return DrainDetails.of(self.details).staying is not None

    @property
    def is_blocked_only(self) -> bool:
        """Whether it evacuates a node that is cut off from Ceph, but may be on."""
        return EvacuationDetails.of(self.details).blocked_only

    @property
    def is_of_broken_host(self) -> bool:
        """Whether guests leave a live node: an evacuation if it has lost their storage, a rebalance if a network."""
        return EvacuationDetails.of(self.details).broken_host

    @property
    def is_recovery(self) -> bool:
        """Whether an automatic fencing has started it. Its outage gets no other evacuation, so it never gives up."""
        return self.kind is TaskKind.EVACUATE and is_routine(self.by) and not self.is_of_broken_host

    @property
    def is_relief(self) -> bool:
        """Whether it relieves nodes under pressure. It is stored as a rebalance."""
        return RebalanceDetails.of(self.details).relieve

    @property
    def is_put_back(self) -> bool:
        """Whether it returns the guests that a maintenance has displaced. It is stored as a rebalance."""
        return RebalanceDetails.of(self.details).put_back

    @property
    def only_waits(self) -> bool:
        """Whether it neither moves a guest nor is about to."""
        moving = self.having(MoveState.MOVING)
        if moving:
            return all(move.disk_wait for move in moving)
        if self.kind in {TaskKind.REBALANCE, TaskKind.MAKE_ROOM}:  # a postponed move holds up all later moves
            unstarted = self.having(*UNSTARTED)
            return not unstarted or unstarted[0].retry_at > 0
        return not self.having(MoveState.PLANNED)

    def having(self, *states: MoveState) -> list[Move]:
        return [move for move in self.moves if move.state in states]

    @property
    def progress(self) -> dict[str, int]:
        return {
            "total": len(self.moves),
            "done": len(self.having(MoveState.DONE)),
            "moving": len(self.having(MoveState.MOVING)),
            "waiting": len(self.having(*UNSTARTED)),
            "failed": len(self.having(MoveState.FAILED, MoveState.CANCELLED)),
            "skipped": len(self.having(MoveState.SKIPPED)),
        }
