"""A maintenance empties nodes in waves, so that an operator's tool can work on them.

| state of a node | meaning                                                     | next                        |
|-----------------|-------------------------------------------------------------|-----------------------------|
| waiting         | It is in no wave yet.                                       | draining, left_out, skipped |
| draining        | Its guests move away, or stop.                              | ready, left_out, skipped    |
| ready           | Its worker has confirmed that no domain runs.               | returning, skipped          |
| returning       | The tool has called `done`; sample and worker are awaited.  | finished, skipped           |
| finished        | It has its former scheduling, and its stopped guests start. |                             |
| left_out        | It has a guest that can neither move nor be stopped.        |                             |
| skipped         | The operator has taken it out.                              |                             |
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from enum import StrEnum
from typing import Any, Final, Self

from fleet.model.task import Task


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
UNFINISHED: Final = (MaintenanceState.WAITING, *IN_WAVE)
NODE_IN_MAINTENANCE: Final = "the instance cannot run while its node is in maintenance; try again later"
SETTLE_SECONDS_DEFAULT: Final = 60
SETTLE_SECONDS_MAX: Final = 86_400


@dataclass(frozen=True, kw_only=True)
class Options:
    """What the operator has asked for. The task's `details` store it."""

    nodes_at_once: int
    ignore_pins: bool
    stop_unmovable: bool
    shutdown_seconds: int | None = None
    settle_seconds: int = SETTLE_SECONDS_DEFAULT
    ignore_reserve: bool = False
    ignore_down_siblings: bool = False
    pause_after_wave: bool = False

    @classmethod
    def of(cls, task: Task) -> Self:
        return cls(**{field.name: task.details[field.name] for field in fields(cls) if field.name in task.details})

    def stored(self) -> dict[str, Any]:
        """Defaults are left out, so that only an option in use blocks a rollback."""
        defaults = {field.name: field.default for field in fields(self)}
        return {name: value for name, value in asdict(self).items() if value != defaults[name]}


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


def wave_size(nodes_at_once: int | str, node_count: int) -> int:
    """A text is a percentage, such as `10%`."""
    if isinstance(nodes_at_once, int):
        return nodes_at_once
    return max(1, node_count * int(nodes_at_once.removesuffix("%")) // 100)
