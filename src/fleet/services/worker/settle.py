"""Settling: what a worker proved becomes the record. Each plan is void once the worker's lease is another's."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan, ReleaseCharges, SettleCharge
from fleet.ledger.records import events
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import LeasedOperation, OperationChange
from fleet.model.errors import DatabaseUnavailable
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState

_AFTER: Final[Mapping[OperationKind, tuple[InstanceState, str]]] = {
    OperationKind.START: (InstanceState.RUNNING, "instance started"),
    OperationKind.STOP: (InstanceState.STOPPED, "instance stopped"),
    OperationKind.REBOOT: (InstanceState.RUNNING, "instance rebooted"),
}
_POWERED: Final = frozenset({InstanceState.RUNNING, InstanceState.STOPPED})
RELEASE_FAILED: Final = "instance placement release failed"


def write(db: Database, leased: LeasedOperation, plan: Plan) -> bool:
    """Write what a worker found out. False: nothing was, for its lease is another's, or its instance changed.

    Raises:
        DatabaseUnavailable: nothing is known; the operation is tried again.
    """
    try:
        (outcome,) = apply(db, [plan])
    except DatabaseUnavailable as error:
        if isinstance(plan.charge, ReleaseCharges):
            payload = {"node": leased.node, "error": error.public_message, "operation": leased.uuid}
            events.tell("instance", leased.instance_uuid, RELEASE_FAILED, payload, "error")
        raise
    return not isinstance(outcome, Outdated)


def created(leased: LeasedOperation, guest: Mapping[str, Any]) -> Plan:
    """The domain exists: instance running, charge no draft any more, operation done. `guest`: what its node says."""
    running = InstanceChange(
        uuid=leased.instance_uuid,
        states={InstanceState.CREATING, InstanceState.ERROR},
        to_state=InstanceState.RUNNING,
        guest=guest or None,
    )
    return Plan(
        charge=SettleCharge(leased.instance_uuid),
        changes=(running, OperationChange(leased=leased)),
        events=(_event(leased, "instance created"),),
        fault="worker_before_settle_commit",
    )


def powered(leased: LeasedOperation, guest: Mapping[str, Any]) -> Plan:
    """The guest was started, stopped or restarted; its charge stays."""
    state, message = _AFTER[leased.kind]
    moved = InstanceChange(
        uuid=leased.instance_uuid, states=_POWERED, to_state=state, guest=guest or None, optional=True
    )
    return Plan(
        changes=(moved, OperationChange(leased=leased)),
        events=(_event(leased, message),),
        fault=f"worker_before_settle_{leased.kind}_commit",
    )


def deleted(leased: LeasedOperation) -> Plan:
    """The domain is gone: charges released, instance deleted, operation done."""
    gone = InstanceChange(
        uuid=leased.instance_uuid, states={InstanceState.DELETING}, to_state=InstanceState.DELETED, optional=True
    )
    return Plan(
        charge=ReleaseCharges(leased.instance_uuid, {"operation": leased.uuid}),
        changes=(gone, OperationChange(leased=leased)),
        fault="worker_before_settle_delete_commit",
    )


def not_created(leased: LeasedOperation, error: str, *, is_absent: bool) -> Plan:
    """A create is not tried again. Its charge goes back only when the node proved that no domain is there."""
    failed = InstanceChange(
        uuid=leased.instance_uuid,
        states={InstanceState.CREATING},
        to_state=InstanceState.ERROR,
        error=error,
        optional=True,
    )
    charge = "released" if is_absent else "kept until the node proves that no domain is there"
    payload = {"operation": leased.uuid, "node": leased.node, "attempts": leased.attempts, "error": error}
    message = "instance create failed"
    return Plan(
        charge=ReleaseCharges(leased.instance_uuid, {"operation": leased.uuid}) if is_absent else None,
        changes=(failed, OperationChange(leased=leased, state=OperationState.FAILED, error=error)),
        events=(Event("instance", leased.instance_uuid, message, {**payload, "charge": charge}, "error"),),
    )


def _event(leased: LeasedOperation, message: str) -> Event:
    payload = {"node": leased.node, "operation": leased.uuid, "attempts": leased.attempts}
    return Event("instance", leased.instance_uuid, message, payload)
