"""The table of operation kinds. It is their only list: the API, the worker and recovery all read it.

A kind's code is in two modules. Its column `module` has `FOLDER.NAME`:

| module                               | has                                             | imported by              |
|--------------------------------------|-------------------------------------------------|--------------------------|
| `services/operations/FOLDER/NAME.py` | the request; `begin` and its node's other calls | its `engine/begin.py`    |
| `agent/FOLDER/NAME.py`               | `run`, which makes one attempt on the node      | its `engine/dispatch.py` |

A long request has a module of its own, such as `resize_requests.py`.
The column holds a name and not the modules, because these import the table, and `services` must not import `agent`.

`accepts` and `waits_behind` say when a kind is refused. `obstacles.py` defines each obstacle, and `acceptance.py`
applies the row.

The operations of an instance run one at a time, in the order of their requests. Clean-ups are outside this queue.
When a node is fenced or given up, `services/recovery` ends the queue of each of its instances without calling `undo`.
Only deletes and moves get more care there.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.model.access.permissions import Permission
from fleet.model.lifecycle import HAS_GUEST, POWERED, InstanceState, OperationKind
from fleet.model.nodes.features import Feature
from fleet.model.operations.operation import OperationView
from fleet.model.storage.disk_change import DISK_KINDS
from fleet.services.operations.engine import undo
from fleet.services.operations.obstacles import Accepts, Obstacle

_ANY_STATE: Final = frozenset(InstanceState)


class Cancel(Enum):
    NEVER = auto()
    UNLESS_HELD = auto()  # only while no worker holds it
    ANY_TIME = auto()  # its worker asks for `held_operation.interruption` and undoes its own work


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    module: str
    begins_with_lease: bool = True  # False: the worker calls `begin` itself, after it has the lease
    permission: Permission | None = None  # that of its route, if a user requests it for an existing instance
    accepts: Accepts
    cancel: Cancel
    undo: Callable[[Database, OperationView, str], Plan | None]  # for one that no worker holds
    waits_behind: frozenset[OperationKind]  # any other open operation refuses it
    joins_full_queue: bool = False
    instead_of_retry: str | None = None  # None: a failed one can be retried
    follows_guest: bool = False  # if it waits on a removed node that the guest has left; False: it ends
    lost_as: InstanceState | None = None  # if a fence ends it, the lost instance comes back in this state


_NOTHING: Final = frozenset[OperationKind]()
_ANYTHING: Final = frozenset(OperationKind)
_WORK_ON_A_GUEST: Final = _ANYTHING - {OperationKind.DELETE, OperationKind.EVACUATE, OperationKind.REVIVE}
_POWER: Final = frozenset({OperationKind.START, OperationKind.STOP, OperationKind.REBOOT, OperationKind.SLEEP})
_STOPPED: Final = frozenset({InstanceState.STOPPED})
_NOT_MANAGED: Final = (Obstacle.EXTERNAL, Obstacle.ADOPTED)
_DISKS_IN_FLUX: Final = (Obstacle.RESCUE, Obstacle.DISK_MOVE, Obstacle.UNCONFIRMED_DISKS)


def _disk_change(verb: str, *refused_by: Obstacle) -> Kind:
    return Kind(
        module="disks.data_disks",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(verb=verb, states=POWERED, refused_by=frozenset(refused_by)),
        cancel=Cancel.ANY_TIME,
        undo=undo.disk_change,
        waits_behind=_POWER.union(DISK_KINDS) - {OperationKind.MOVE_DISK},  # but not behind a change of the same disk
        instead_of_retry="the disks may have changed since; request the change again instead",
    )


KINDS: Final[Mapping[OperationKind, Kind]] = {
    OperationKind.CREATE: Kind(
        module="creation.create",
        accepts=Accepts(
            verb="be created",
            states=_ANY_STATE,  # only a retry finds an instance
            refused_by=frozenset(),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.create,
        waits_behind=_NOTHING,
    ),
    # It ends the operations before it once its `awaited_copies` have succeeded.
    OperationKind.DELETE: Kind(
        module="deletion.delete",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(
            verb="be deleted",
            states=_ANY_STATE,
            refused_by=frozenset({Obstacle.PROTECTED}),
        ),
        cancel=Cancel.NEVER,  # the instance would stay in state `deleting`
        undo=undo.nothing,
        waits_behind=_ANYTHING,
        joins_full_queue=True,
        follows_guest=True,
    ),
    OperationKind.START: Kind(
        module="power.power",
        permission=Permission.CHANGE_POWER,
        accepts=Accepts(
            verb="be started",
            states=HAS_GUEST,
            refused_by=frozenset(
                {
                    Obstacle.EXTERNAL,
                    Obstacle.RESCUE_SYSTEM,
                    Obstacle.REPLACED,
                    Obstacle.ORIGINAL_RUNS,
                    Obstacle.MAINTENANCE,
                }
            ),
        ),
        cancel=Cancel.UNLESS_HELD,
        undo=undo.nothing,
        waits_behind=_WORK_ON_A_GUEST,
        follows_guest=True,
        lost_as=InstanceState.RUNNING,
    ),
    OperationKind.STOP: Kind(
        module="power.power",
        permission=Permission.CHANGE_POWER,
        accepts=Accepts(
            verb="be stopped",
            states=HAS_GUEST,
            refused_by=frozenset({Obstacle.EXTERNAL}),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_WORK_ON_A_GUEST,
        follows_guest=True,
        lost_as=InstanceState.STOPPED,
    ),
    OperationKind.REBOOT: Kind(
        module="power.power",
        permission=Permission.CHANGE_POWER,
        accepts=Accepts(
            verb="be rebooted",
            states=HAS_GUEST,
            refused_by=frozenset(
                {Obstacle.EXTERNAL, Obstacle.RESCUE, Obstacle.REPLACED, Obstacle.OFF, Obstacle.MAINTENANCE}
            ),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_WORK_ON_A_GUEST,
        follows_guest=True,
    ),
    OperationKind.SLEEP: Kind(
        module="power.sleep",
        accepts=Accepts(
            verb="sleep",
            states=frozenset({InstanceState.RUNNING}),
            refused_by=frozenset(
                {Obstacle.EXTERNAL, Obstacle.RESCUE, Obstacle.PAUSED, Obstacle.PASSTHROUGH_IN_USE, Obstacle.DRAIN}
            ),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.unless_begun,
        waits_behind=_NOTHING,
    ),
    OperationKind.RESIZE: Kind(
        module="changes.resize",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(
            verb="be resized",
            states=POWERED,
            refused_by=frozenset(
                {Obstacle.ADOPTED, Obstacle.RESCUE, Obstacle.SLEEPING, Obstacle.PAUSED, Obstacle.DISK_MOVE}
            ),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.resize,
        waits_behind=_NOTHING,  # also a resize that moves its guest, although it is stored as a migration
        instead_of_retry="a failed resize has released its reservation; resize the instance again",
    ),
    # It belongs to the new instance. Its row is applied to its source, in whose queue it takes its turn too.
    OperationKind.FORK: Kind(
        module="creation.fork",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(
            verb="be forked",
            states=POWERED,
            refused_by=frozenset(
                {
                    *_NOT_MANAGED,
                    *_DISKS_IN_FLUX,
                    Obstacle.UNKNOWN_IMAGE,
                    Obstacle.PASSTHROUGH,
                    Obstacle.MAINTENANCE,
                    Obstacle.MIGRATION,
                }
            ),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.fork,
        waits_behind=_WORK_ON_A_GUEST,
        joins_full_queue=True,
        instead_of_retry="a failed fork has released its charge; fork the source again",
    ),
    # It waits behind another migration only when that one has arrived and finishes its resize.
    OperationKind.MIGRATE: Kind(
        module="moves.migrate",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(
            verb="move",
            states=POWERED,
            refused_by=frozenset(
                {*_NOT_MANAGED, *_DISKS_IN_FLUX, Obstacle.LOST_IMAGE, Obstacle.PASSTHROUGH_IN_USE, Obstacle.MIGRATION}
            ),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.migrate,
        # Its reservation would freeze the charge. A CD-ROM can give the guest drives, which the destination must know.
        waits_behind=_WORK_ON_A_GUEST - {*DISK_KINDS, OperationKind.CHANGE_DISC},
        instead_of_retry="a failed move has released its destination; migrate again instead",
    ),
    OperationKind.EVACUATE: Kind(
        module="moves.evacuate",
        accepts=Accepts(
            verb="move",
            states=_ANY_STATE,  # its preview comes before the fence; its plan needs `lost`
            refused_by=frozenset({*_NOT_MANAGED, Obstacle.LOST_IMAGE}),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.evacuate,
        waits_behind=_NOTHING,  # the fence has ended all other work
        instead_of_retry="a failed move has released its destination; evacuate again instead",
    ),
    # A forced stop or a hard reboot ends it. A delete or another change of power ends only a scheduled one.
    OperationKind.SNAPSHOT: Kind(
        module="snapshots.snapshot",
        begins_with_lease=False,  # its worker must clean up first, and its `begin` waits for the store
        permission=Permission.TAKE_SNAPSHOTS,
        accepts=Accepts(
            verb="get a snapshot",
            states=POWERED,
            refused_by=frozenset({*_NOT_MANAGED, *_DISKS_IN_FLUX, Obstacle.NO_DISK, Obstacle.UNKNOWN_IMAGE}),
            feature=Feature.SNAPSHOTS,
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.unless_begun,
        waits_behind=_WORK_ON_A_GUEST
        - {OperationKind.CREATE, OperationKind.FORK, OperationKind.MIGRATE, OperationKind.MOVE_DISK},
        instead_of_retry="a failed snapshot has released its name; take another one",
    ),
    OperationKind.RESTORE: Kind(
        module="snapshots.restore",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(
            verb="be restored",
            states=_STOPPED,
            refused_by=frozenset(
                {
                    *_NOT_MANAGED,
                    Obstacle.RESCUE,
                    Obstacle.DISK_MOVE,
                    Obstacle.NO_DISK,
                    Obstacle.UNKNOWN_IMAGE,
                    Obstacle.PROTECTED,
                }
            ),
            feature=Feature.SNAPSHOTS,
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.restore,
        waits_behind=frozenset({OperationKind.SNAPSHOT, OperationKind.STOP}),  # the guest must stay off
        instead_of_retry="the instance or the snapshot may have changed since; restore it again instead",
    ),
    OperationKind.REVIVE: Kind(
        module="snapshots.revive",
        accepts=Accepts(
            verb="be brought back",
            states=POWERED | {InstanceState.ERROR, InstanceState.LOST},  # its request proves that it has no domain
            refused_by=frozenset({*_NOT_MANAGED, Obstacle.UNKNOWN_IMAGE, Obstacle.MIGRATION}),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,  # the comparison of domains releases the charge, or finds the guest
        waits_behind=_NOTHING,
        instead_of_retry="its disks or its snapshots may have changed since; run `fleet ctl restore-guests` again",
    ),
    OperationKind.ADD_DISK: _disk_change("get a disk", *_NOT_MANAGED, Obstacle.RESCUE, Obstacle.DISK_MOVE),
    OperationKind.RESIZE_DISK: _disk_change("change a disk", *_NOT_MANAGED, *_DISKS_IN_FLUX),
    OperationKind.REMOVE_DISK: _disk_change(
        "lose a disk", *_NOT_MANAGED, Obstacle.RESCUE, Obstacle.DISK_MOVE, Obstacle.PROTECTED, Obstacle.PAUSED
    ),
    OperationKind.MOVE_DISK: Kind(
        module="disks.move_disk",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(
            verb="move a disk",
            states=POWERED,
            refused_by=frozenset({*_NOT_MANAGED, *_DISKS_IN_FLUX}),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.move_disk,
        waits_behind=_POWER,
        instead_of_retry="a failed move has released its room; move the disk again instead",
    ),
    OperationKind.REPAIR_DISKS: Kind(
        module="disks.repair_disks",
        accepts=Accepts(
            verb="have its disks repaired",
            states=POWERED,
            refused_by=frozenset({Obstacle.EXTERNAL, Obstacle.DISK_MOVE}),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_NOTHING,
        instead_of_retry="the worker asks for another repair by itself, within ten minutes",
    ),
    OperationKind.RESCUE: Kind(
        module="power.rescue",
        permission=Permission.MANAGE_GUESTS,
        accepts=Accepts(
            verb="be rescued",
            states=_STOPPED,
            refused_by=frozenset(
                {*_NOT_MANAGED, *_DISKS_IN_FLUX, Obstacle.SLEEPING, Obstacle.MAINTENANCE, Obstacle.DRAIN}
            ),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.rescue,
        waits_behind=_NOTHING,
        instead_of_retry="a failed rescue has released its disk; rescue the instance again",
    ),
    OperationKind.END_RESCUE: Kind(
        module="power.end_rescue",
        accepts=Accepts(
            verb="end its rescue",
            states=POWERED,
            refused_by=frozenset(),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.nothing,
        waits_behind=_POWER,
        instead_of_retry="the worker asks for another removal by itself, within ten minutes",
    ),
    OperationKind.CHANGE_DISC: Kind(
        module="changes.change_cdrom",
        permission=Permission.CHANGE_DRIVES,
        accepts=Accepts(
            verb="change a CD-ROM",
            states=POWERED,
            refused_by=frozenset({*_NOT_MANAGED, Obstacle.RESCUE}),
        ),
        cancel=Cancel.ANY_TIME,
        undo=undo.change_cdrom,
        waits_behind=_WORK_ON_A_GUEST - {OperationKind.MIGRATE},  # the destination may know no drives
        instead_of_retry="the drive may have changed since; insert or eject the CD-ROM again instead",
    ),
    OperationKind.CLEAN: Kind(
        module="deletion.clean",
        accepts=Accepts(
            verb="be cleaned up",
            states=_ANY_STATE,
            refused_by=frozenset(),
        ),
        cancel=Cancel.UNLESS_HELD,
        undo=undo.nothing,
        waits_behind=_ANYTHING,
        joins_full_queue=True,
    ),
}
