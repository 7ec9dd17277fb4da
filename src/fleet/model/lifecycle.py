"""States of instances and operations, and the legal transitions of an instance."""

from enum import StrEnum
from typing import Final


class InstanceState(StrEnum):
    PENDING = "pending"  # waits for capacity, and has no node
    CREATING = "creating"
    RUNNING = "running"
    STOPPED = "stopped"
    DELETING = "deleting"
    DELETED = "deleted"
    ERROR = "error"  # keeps its charge until the node confirms that no domain exists
    LOST = "lost"  # its node is dead; it keeps its charge unless the node was removed, and recovers with the node


POWERED: Final = frozenset({InstanceState.RUNNING, InstanceState.STOPPED})  # its guest exists, and is on or off
HAS_GUEST: Final = POWERED | {InstanceState.CREATING}
# The API shows these two as states. Each only refines a power state, whose transitions and operations apply.
SLEEPING: Final = "sleeping"  # `stopped`, with saved memory
PAUSED: Final = "paused"  # `running`, with a `pause_reason`


class RestartPolicy(StrEnum):
    NO = "no"
    ON_FAILURE = "on-failure"  # after a crash of its process or a panic of its kernel


class Origin(StrEnum):
    CREATED = "created"
    ADOPTED = "adopted"
    REBUILT = "rebuilt"


class OperationKind(StrEnum):
    # Only the names. Each has a row in `services/operations/kinds.py`.
    CREATE = "create"
    DELETE = "delete"
    START = "start"
    STOP = "stop"
    REBOOT = "reboot"
    RESIZE = "resize"
    MIGRATE = "migrate"
    EVACUATE = "evacuate"  # brings a lost instance up on another node
    FORK = "fork"  # belongs to the new instance
    SLEEP = "sleep"
    SNAPSHOT = "snapshot"
    RESTORE = "restore"  # replaces the disk with a snapshot
    REVIVE = "revive"  # makes a guest anew whose domain is gone
    ADD_DISK = "add_disk"
    RESIZE_DISK = "resize_disk"
    REMOVE_DISK = "remove_disk"
    MOVE_DISK = "move_disk"  # to another pool of its node
    REPAIR_DISKS = "repair_disks"  # makes a guest's data disks match the ledger again
    RESCUE = "rescue"  # boots the guest from a temporary disk
    END_RESCUE = "end_rescue"
    CHANGE_DISC = "change_disc"  # inserts or ejects a CD-ROM
    CLEAN = "clean"  # removes what a migration left on a node


class OperationState(StrEnum):
    PENDING = "pending"
    RUNNING = "running"  # leased by a worker
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


_FROM_ANY = frozenset({InstanceState.ERROR, InstanceState.LOST, InstanceState.DELETING})
LEGAL_INSTANCE = {
    InstanceState.PENDING: frozenset(
        {InstanceState.CREATING, InstanceState.RUNNING, InstanceState.ERROR, InstanceState.DELETING}
    ),
    InstanceState.CREATING: _FROM_ANY | {InstanceState.RUNNING, InstanceState.STOPPED},
    InstanceState.RUNNING: _FROM_ANY | {InstanceState.STOPPED},
    InstanceState.STOPPED: _FROM_ANY | {InstanceState.RUNNING},
    InstanceState.ERROR: _FROM_ANY | {InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED},
    InstanceState.LOST: _FROM_ANY | {InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED},
    # A worker can refuse an outdated delete.
    InstanceState.DELETING: frozenset(
        {InstanceState.DELETED, InstanceState.RUNNING, InstanceState.STOPPED, InstanceState.ERROR}
    ),
    InstanceState.DELETED: frozenset(),
}
