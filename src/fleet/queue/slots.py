"""Which operation a worker starts next, so that no namespace can delay another (docs/adr/0005).

An operation needs a slot while it works, and gives it up while it waits for a guest, a download or a copy. Each
namespace has two groups of operations: the urgent ones (deletes and forced stops) and the others.

| rule                                                                   | what it prevents                         |
|------------------------------------------------------------------------|------------------------------------------|
| A free slot goes to the group that holds the fewest.                   | a long backlog ahead of a short one      |
| If none is free, a group still gets one; an urgent group gets `slots`. | slow work of one group in all slots      |
| That ends when the groups of its urgency hold twice `slots` together.  | many namespaces that overload the node   |
| A group has a limit of operations that have begun, waiting or not.     | waits of one group that take all threads |

An operation that hangs with its storage is *stalled*. It counts neither for the slots nor for its group's limit.

This module starts no thread and takes no lock.
"""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from fleet.model.operations.operation import OperationGroup

OVERBOOKING: Final = 2
BEGUN_PER_GROUP: Final = 4  # times `slots`
BEGUN_PER_URGENCY: Final = 32  # times `slots`
BACKLOG_MAX: Final = 10_000  # of a group; the sweeper repeats what is dropped
UNKNOWN: Final = OperationGroup(namespace="", urgent=False)


class Phase(Enum):
    QUEUED = auto()
    WORKING = auto()
    WAITING = auto()
    RESUMING = auto()  # its wait is over, and it needs a slot again


@dataclass(eq=False, slots=True)
class Delivery:
    """One wake-up. An operation may be delivered again while it runs."""

    uuid: str
    group: OperationGroup = UNKNOWN
    phase: Phase = Phase.QUEUED
    progressed_at: float = 0
    is_stalled: bool = False


@dataclass(slots=True)
class _Group:
    backlog: deque[Delivery] = field(default_factory=deque)
    begun: list[Delivery] = field(default_factory=list)

    def unstalled(self) -> list[Delivery]:
        return [delivery for delivery in self.begun if not delivery.is_stalled]

    def in_phase(self, phase: Phase) -> list[Delivery]:
        return [delivery for delivery in self.unstalled() if delivery.phase is phase]


class Slots:
    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._groups: dict[OperationGroup, _Group] = {}  # the one that was served last comes last

    @property
    def threads_max(self) -> int:
        return 2 * BEGUN_PER_URGENCY * self._slots

    def begun(self) -> list[Delivery]:
        return [delivery for group in self._groups.values() for delivery in group.begun]

    def has_room(self) -> bool:
        """Whether an operation of any group would start at once."""
        return not any(group.backlog for group in self._groups.values()) and len(self.begun()) < self._slots

    def enqueue(self, delivery: Delivery) -> bool:
        """False: its group's backlog is full."""
        backlog = self._groups.setdefault(delivery.group, _Group()).backlog
        if len(backlog) >= BACKLOG_MAX:
            return False
        backlog.append(delivery)
        return True

    def regroup(self, delivery: Delivery, group: OperationGroup) -> None:
        """Count an operation that has begun for its real group."""
        self.remove(delivery)
        delivery.group = group
        self._groups.setdefault(group, _Group()).begun.append(delivery)

    def remove(self, delivery: Delivery) -> None:
        group = self._groups[delivery.group]
        group.begun.remove(delivery)
        if not group.begun and not group.backlog:
            del self._groups[delivery.group]

    def grant(self, *, only_resume: bool = False) -> tuple[Delivery, Phase] | None:
        """Give one operation a slot, and return it with its former phase. None: no operation may have one now."""
        working = {key: len(group.in_phase(Phase.WORKING)) for key, group in self._groups.items()}
        for key in sorted(working, key=working.__getitem__):
            group = self._groups[key]
            resuming = group.in_phase(Phase.RESUMING)
            has_candidate = bool(resuming) or (not only_resume and self._may_begin(key))
            if not has_candidate or not self._may_work(key, working):
                continue
            if resuming:
                delivery = resuming[0]
            else:
                delivery = group.backlog.popleft()
                group.begun.append(delivery)
            self._groups[key] = self._groups.pop(key)
            former = delivery.phase
            delivery.phase = Phase.WORKING
            return delivery, former
        return None

    def _may_begin(self, key: OperationGroup) -> bool:
        group = self._groups[key]
        if not group.backlog or len(group.unstalled()) >= BEGUN_PER_GROUP * self._slots:
            return False
        alike = sum(len(other.begun) for other_key, other in self._groups.items() if other_key.urgent == key.urgent)
        return alike < BEGUN_PER_URGENCY * self._slots

    def _may_work(self, key: OperationGroup, working: dict[OperationGroup, int]) -> bool:
        if sum(working.values()) < self._slots:
            return True
        guaranteed = self._slots if key.urgent else 1
        alike = sum(count for other_key, count in working.items() if other_key.urgent == key.urgent)
        return working[key] < guaranteed and alike < OVERBOOKING * self._slots
