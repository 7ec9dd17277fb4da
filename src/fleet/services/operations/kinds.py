"""The table of operation kinds. It is their only list: the API, the worker and recovery all read it.

A kind's code is in two modules that have the name in its column `module`:

| module                        | has                                                  | imported by         |
|-------------------------------|------------------------------------------------------|---------------------|
| `services/operations/NAME.py` | the request; `begin` and the other calls of its node | `begin.py`          |
| `agent/NAME.py`               | `run`, which makes one attempt on the node           | `agent/dispatch.py` |

The column holds a name and not the modules, because these import the table, and `services` must not import `agent`.

The operations of an instance run one at a time, in the order of their requests. Clean-ups are outside this queue.
When a node is fenced or given up, `services/recovery` ends the queue of each of its instances without calling `undo`.
Only deletes and moves get more care there.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.model.disk_change import DISK_KINDS
from fleet.model.errors import Conflict, RateLimited
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operation import DISKS_BEFORE, OperationView
from fleet.services.operations import undo

OPEN_MAX: Final = 8  # operations in the queue of one instance
RETRY_AFTER_SECONDS: Final = 30


class Cancel(Enum):
    NEVER = auto()
    UNLESS_HELD = auto()  # only while no worker holds it
    ANY_TIME = auto()  # its worker asks for `held_operation.interruption` and undoes its own work


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    module: str
    begins_with_lease: bool = True  # False: the worker calls `begin` itself, after it has the lease
    cancel: Cancel
    undo: Callable[[Database, OperationView, str], Plan | None]  # for one that no worker holds
    waits_behind: frozenset[OperationKind]
    instead_of_retry: str | None = None  # None: a failed one can be retried
    follows_guest: bool = False  # if it waits on a removed node that the guest has left; False: it ends
    lost_as: InstanceState | None = None  # if a fence ends it, the lost instance comes back in this state


_NOTHING: Final = frozenset[OperationKind]()
_ANYTHING: Final = frozenset(OperationKind)
_WORK_ON_A_GUEST: Final = _ANYTHING - {OperationKind.DELETE, OperationKind.EVACUATE}
_POWER: Final = frozenset({OperationKind.START, OperationKind.STOP, OperationKind.REBOOT, OperationKind.SLEEP})
_DISK_CHANGE: Final = Kind(
    module="data_disks",
    cancel=Cancel.ANY_TIME,
    undo=undo.disk_change,
    waits_behind=_POWER.union(DISK_KINDS) - {OperationKind.MOVE_DISK},  # but not behind a change of the same disk
    instead_of_retry="the disks may have changed since; request the change again instead",
)

KINDS: Final[Mapping[OperationKind, Kind]] = {
    OperationKind.CREATE: Kind(module="create", cancel=Cancel.ANY_TIME, undo=undo.create, waits_behind=_NOTHING),
    # It is always accepted, and ends the operations before it once its `awaited_copies` have succeeded.
    OperationKind.DELETE: Kind(
        module="delete",
        cancel=Cancel.NEVER,  # the instance would stay in state `deleting`
        undo=undo.nothing,
        waits_behind=_ANYTHING,
        follows_guest=True,
    ),
    OperationKind.START: Kind(
        module="power",
        cancel=Cancel.UNLESS_HELD,
        undo=undo.nothing,
        waits_behind=_WORK_ON_A_GUEST,
        follows_guest=True,
        lost_as=InstanceState.RUNNING,
    ),
    OperationKind.STOP: Kind(
        module="power",
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_WORK_ON_A_GUEST,
        follows_guest=True,
        lost_as=InstanceState.STOPPED,
    ),
    OperationKind.REBOOT: Kind(
        module="power",
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_WORK_ON_A_GUEST,
        follows_guest=True,
    ),
    OperationKind.SLEEP: Kind(module="sleep", cancel=Cancel.ANY_TIME, undo=undo.unless_begun, waits_behind=_NOTHING),
    OperationKind.RESIZE: Kind(
        module="resize",
        cancel=Cancel.ANY_TIME,
        undo=undo.resize,
        waits_behind=_NOTHING,  # also a resize that moves its guest, although it is stored as a migration
        instead_of_retry="a failed resize has released its reservation; resize the instance again",
    ),
    # It belongs to the new instance, but also takes its turn in the queue of its source (ledger/records/forks.py).
    OperationKind.FORK: Kind(
        module="fork",
        cancel=Cancel.ANY_TIME,
        undo=undo.fork,
        waits_behind=_NOTHING,
        instead_of_retry="a failed fork has released its charge; fork the source again",
    ),
    # It waits behind another migration only when that one has arrived and finishes its resize.
    OperationKind.MIGRATE: Kind(
        module="migrate",
        cancel=Cancel.ANY_TIME,
        undo=undo.migrate,
        waits_behind=_WORK_ON_A_GUEST.difference(DISK_KINDS),  # its reservation would freeze the charge
        instead_of_retry="a failed move has released its destination; migrate again instead",
    ),
    OperationKind.EVACUATE: Kind(
        module="evacuate",
        cancel=Cancel.ANY_TIME,
        undo=undo.evacuate,
        waits_behind=_NOTHING,  # the fence has ended all other work
        instead_of_retry="a failed move has released its destination; evacuate again instead",
    ),
    # A forced stop or a hard reboot ends it. A delete ends only a scheduled one, and waits for any other.
    OperationKind.SNAPSHOT: Kind(
        module="snapshot",
        begins_with_lease=False,  # its worker must clean up first, and its `begin` waits for the store
        cancel=Cancel.ANY_TIME,
        undo=undo.unless_begun,
        waits_behind=_WORK_ON_A_GUEST
        - {OperationKind.CREATE, OperationKind.FORK, OperationKind.MIGRATE, OperationKind.MOVE_DISK},
        instead_of_retry="a failed snapshot has released its name; take another one",
    ),
    OperationKind.RESTORE: Kind(
        module="restore",
        cancel=Cancel.ANY_TIME,
        undo=undo.restore,
        waits_behind=frozenset({OperationKind.SNAPSHOT, OperationKind.STOP}),  # the guest must stay off
        instead_of_retry="the instance or the snapshot may have changed since; restore it again instead",
    ),
    OperationKind.ADD_DISK: _DISK_CHANGE,
    OperationKind.RESIZE_DISK: _DISK_CHANGE,
    OperationKind.REMOVE_DISK: _DISK_CHANGE,
    OperationKind.MOVE_DISK: Kind(
        module="move_disk",
        cancel=Cancel.ANY_TIME,
        undo=undo.move_disk,
        waits_behind=_POWER,
        instead_of_retry="a failed move has released its room; move the disk again instead",
    ),
    OperationKind.REPAIR_DISKS: Kind(
        module="repair_disks",
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_NOTHING,
        instead_of_retry="the worker asks for another repair by itself, within ten minutes",
    ),
    OperationKind.RESCUE: Kind(
        module="rescue",
        cancel=Cancel.ANY_TIME,
        undo=undo.rescue,
        waits_behind=_NOTHING,
        instead_of_retry="a failed rescue has released its disk; rescue the instance again",
    ),
    OperationKind.END_RESCUE: Kind(
        module="end_rescue",
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_POWER,
        instead_of_retry="the worker asks for another removal by itself, within ten minutes",
    ),
    OperationKind.CLEAN: Kind(module="clean", cancel=Cancel.UNLESS_HELD, undo=undo.nothing, waits_behind=_ANYTHING),
}


def require_place_in_queue(kind: OperationKind, queue: Sequence[OperationView], *, forced: bool = False) -> None:
    """Raise unless an operation may join an instance's queue. Its plan must fail if the queue grows meanwhile."""
    for earlier in queue:
        if forced and kind is OperationKind.STOP and earlier.is_delete_behind_copy:  # the guest may run for hours yet
            continue
        freezes_charge = kind is OperationKind.MIGRATE and DISKS_BEFORE in earlier.params  # as behind a disk change
        if freezes_charge or earlier.kind not in KINDS[kind].waits_behind:
            raise Conflict(f"the instance has an unfinished {earlier.kind}; wait for it", operation=earlier.uuid)
    is_exempt = forced or kind in {OperationKind.DELETE, OperationKind.CLEAN}
    if len(queue) >= OPEN_MAX and not is_exempt:
        problem = f"the instance has {len(queue)} unfinished operations; wait for them, or stop it with force"
        raise RateLimited(problem, retry_after_seconds=RETRY_AFTER_SECONDS)
