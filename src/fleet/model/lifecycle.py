"""States of instances and operations, and the legal transitions of an instance."""

from enum import StrEnum


class InstanceState(StrEnum):
    CREATING = "creating"
    RUNNING = "running"
    STOPPED = "stopped"
    DELETING = "deleting"
    DELETED = "deleted"
    ERROR = "error"  # keeps its charge until the node confirms that no domain exists
    LOST = "lost"  # an operator gave up its node; it has no charge, and recovers if its domain is found


class Origin(StrEnum):
    CREATED = "created"
    ADOPTED = "adopted"
    REBUILT = "rebuilt"


class OperationKind(StrEnum):
    CREATE = "create"
    DELETE = "delete"
    START = "start"
    STOP = "stop"
    REBOOT = "reboot"
    MIGRATE = "migrate"
    CLEAN = "clean"  # removes what a migration left on a node


class OperationState(StrEnum):
    PENDING = "pending"
    RUNNING = "running"  # leased by a worker
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


_FROM_ANY = frozenset({InstanceState.ERROR, InstanceState.LOST, InstanceState.DELETING})
LEGAL_INSTANCE = {
    InstanceState.CREATING: _FROM_ANY | {InstanceState.RUNNING},
    InstanceState.RUNNING: _FROM_ANY | {InstanceState.STOPPED},
    InstanceState.STOPPED: _FROM_ANY | {InstanceState.RUNNING},
    InstanceState.ERROR: _FROM_ANY | {InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED},
    InstanceState.LOST: frozenset({InstanceState.RUNNING, InstanceState.STOPPED, InstanceState.DELETING}),
    InstanceState.DELETING: frozenset({InstanceState.DELETED}),
    InstanceState.DELETED: frozenset(),
}
