"""States of instances and operations, and the table along which alone an instance moves.

An operation moves by the guarded statements of `fleet.ledger.records.operations`, each of which
names the state it starts from.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class InstanceState(StrEnum):
    """Where an instance is in its life. One in ERROR holds its charge until its node proves that no domain is there."""

    CREATING = "creating"
    RUNNING = "running"
    STOPPED = "stopped"
    DELETING = "deleting"
    DELETED = "deleted"
    ERROR = "error"
    LOST = "lost"
    """An operator gave its node up. It holds no charge, and recovers if its domain is found again."""


class Origin(StrEnum):
    """How an instance came into the ledger."""

    CREATED = "created"
    ADOPTED = "adopted"
    REBUILT = "rebuilt"


class OperationKind(StrEnum):
    """Work that a node's worker carries out."""

    CREATE = "create"
    DELETE = "delete"
    START = "start"
    STOP = "stop"
    REBOOT = "reboot"
    MIGRATE = "migrate"
    CLEAN = "clean"
    """A node removes what a migration left there."""


class OperationState(StrEnum):
    """PENDING waits for a worker, RUNNING is leased by one; the others are ends."""

    PENDING = "pending"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


_FROM_ANY = frozenset({InstanceState.ERROR, InstanceState.LOST, InstanceState.DELETING})
LEGAL_INSTANCE: Mapping[InstanceState, frozenset[InstanceState]] = {
    InstanceState.CREATING: _FROM_ANY | {InstanceState.RUNNING},
    InstanceState.RUNNING: _FROM_ANY | {InstanceState.STOPPED},
    InstanceState.STOPPED: _FROM_ANY | {InstanceState.RUNNING},
    InstanceState.ERROR: _FROM_ANY | {InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED},
    InstanceState.LOST: frozenset({InstanceState.RUNNING, InstanceState.STOPPED, InstanceState.DELETING}),
    InstanceState.DELETING: frozenset({InstanceState.DELETED}),
    InstanceState.DELETED: frozenset(),
}
