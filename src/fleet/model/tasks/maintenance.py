"""A maintenance empties nodes in waves, so that an operator's tool can work on them.

| state of a node | meaning                                                     | next                              |
|-----------------|-------------------------------------------------------------|-----------------------------------|
| waiting         | It is in no wave.                                           | draining, left_out, skipped       |
| draining        | Its guests move away, or stop.                              | ready, waiting, left_out, skipped |
| ready           | Its worker has confirmed that no domain runs.               | returning, skipped                |
| returning       | After `done`: its sample, worker and guests are awaited.    | finished, skipped                 |
| finished        | Its stopped guests run, and it has its former scheduling.   |                                   |
| left_out        | It has a guest that can neither move nor be stopped.        | waiting, after `proceed`          |
| skipped         | The operator has taken it out.                              |                                   |
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from fleet.model.base.stored_form import StoredForm
from fleet.model.tasks.task import Task, TaskState
from fleet.model.tasks.task_params import MaintenanceParams


class MaintenanceState(StrEnum):
    WAITING = "waiting"
    DRAINING = "draining"
    READY = "ready"
    RETURNING = "returning"
    FINISHED = "finished"
    LEFT_OUT = "left_out"
    SKIPPED = "skipped"


# Such a node may be down on purpose. One that still drains has guests, so its loss is an outage.
IN_MAINTENANCE: Final = (MaintenanceState.READY, MaintenanceState.RETURNING)
IN_WAVE: Final = (MaintenanceState.DRAINING, *IN_MAINTENANCE)
NODE_IN_MAINTENANCE: Final = "the instance cannot run while its node is in maintenance; try again later"
SETTLE_SECONDS_DEFAULT: Final = 60
SETTLE_SECONDS_MAX: Final = 86_400


@dataclass(frozen=True, kw_only=True)
class Options(StoredForm):
    """What the operator has asked for. The task's `details` store it.

    Defaults are left out.
    """

    nodes_at_once: int
    ignore_pins: bool
    stop_unmovable: bool
    shutdown_seconds: int | None = None
    settle_seconds: int = SETTLE_SECONDS_DEFAULT
    ignore_reserve: bool = False
    ignore_down_siblings: bool = False
    pause_after_wave: bool = False

    def settled_at_us(self, started_at_us: int) -> int:
        return started_at_us + self.settle_seconds * 1_000_000


@dataclass(frozen=True, kw_only=True)
class Member:
    """A node of a maintenance."""

    node: str
    task_id: str = ""
    state: MaintenanceState = MaintenanceState.WAITING
    why: str = ""  # what it waits for, or why it was left out or skipped
    wave: int | None = None
    drain_id: str | None = None
    unmovable: Sequence[Mapping[str, Any]] = ()  # its guests that could not move at the start
    state_at_us: int = 0


@dataclass(frozen=True)
class Maintenance:
    task: Task
    members: Sequence[Member]
    expected_moves: int | None = None  # only in a dry run
    warnings: Sequence[str] = ()  # a sentence for each power cut
    idle_seconds: int = 0

    @property
    def wave_to_resume(self) -> int | None:
        """The finished wave after which nothing goes on without the operator."""
        if not Options.of(self.task.details).pause_after_wave or self.task.state is not TaskState.RUNNING:
            return None
        if any(member.state in IN_WAVE for member in self.members):
            return None
        waves = [member.wave or 0 for member in self.members if member.state is MaintenanceState.FINISHED]
        last = max(waves, default=0)
        return last if last > MaintenanceParams.of(self.task.params).resumed_wave else None

    @property
    def is_paused(self) -> bool:
        """The pause begins after the settle time, so that a health check does not meet booting guests."""
        restarted_at_us = max(MaintenanceParams.of(self.task.params).restarted.values(), default=0)
        has_settled = Options.of(self.task.details).settled_at_us(restarted_at_us) <= self.task.read_at
        return self.wave_to_resume is not None and has_settled


def wave_size(nodes_at_once: int | str, node_count: int) -> int:
    """A text is a percentage, such as `10%`."""
    if isinstance(nodes_at_once, int):
        return nodes_at_once
    return max(1, node_count * int(nodes_at_once.removesuffix("%")) // 100)
