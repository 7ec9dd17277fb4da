"""Starting, stopping and restarting guests: each is an operation, and those of one instance run one after the other.

A caller names the state that is wanted, so a repeated request is answered with the operation that leads there, and with
none where nothing is to be done.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Ending, NewOperation, OperationView
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.services.context import Context
from fleet.services.instances.operation_requests import request_operation, require_machine

RUNS_AFTERWARDS: Final[Mapping[OperationKind, bool]] = {
    OperationKind.CREATE: True,
    OperationKind.START: True,
    OperationKind.REBOOT: True,
    OperationKind.STOP: False,
}
_POWERED: Final = frozenset({InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED})


@dataclass(frozen=True, slots=True)
class Powering:
    """An accepted request; `operation_id` None: the instance is in the wanted state already."""

    uuid: str
    state: InstanceState
    operation_id: str | None


def change_power(
    ctx: Context, uuid: str, namespace: str | None, kind: OperationKind, *, force: bool = False, by: str = ""
) -> Powering:
    """Start, stop or reboot an instance, after what is under way for it; `namespace` None is an operator.

    `force` belongs to a stop: the guest is not asked, and a stop that waits for its guest is overtaken.

    Raises:
        NotFound: no such instance, or another namespace's, or deleted already.
        Conflict: its state forbids it.
    """

    def plan(found: InstanceView, unfinished: Sequence[OperationView]) -> Plan | str | None:
        return _plan(ctx.new_uuid(), found, unfinished, kind, force=force, by=by)

    found, operation_id = request_operation(ctx, uuid, namespace, plan, fault="api_after_power_commit_before_wake")
    return Powering(uuid, found.state, operation_id)


def _plan(
    operation_id: str,
    found: InstanceView,
    planned: Sequence[OperationView],
    kind: OperationKind,
    *,
    force: bool,
    by: str,
) -> Plan | str | None:
    """Return what is written for a request, or the operation that leads there; None: the state is reached.

    Raises:
        Conflict: its state forbids it.
    """
    require_machine(found)
    if found.state not in _POWERED or found.node_id is None:
        raise Conflict(f"the instance is in state {found.state}; it cannot {kind} now", state=str(found.state))
    last = next((operation for operation in reversed(planned) if operation.kind in RUNS_AFTERWARDS), None)
    runs = found.state is not InstanceState.STOPPED if last is None else RUNS_AFTERWARDS.get(last.kind, True)
    if kind is OperationKind.REBOOT and not runs:
        raise Conflict("the instance is stopped; start it instead", state=str(InstanceState.STOPPED))
    overtaken = last if force and last is not None and last.kind is OperationKind.STOP and not last.forced else None
    reached = runs is RUNS_AFTERWARDS[kind] and kind is not OperationKind.REBOOT
    if (reached or (last is not None and last.kind is kind)) and overtaken is None:
        return None if last is None else last.uuid
    held = InstanceChange(uuid=found.uuid, states={found.state}, on_node=found.node_id)
    overtaking = () if overtaken is None else (Ending(overtaken.uuid, "a forced stop was asked for", overtakes=True),)
    told = {"operation": operation_id, "force": force}
    return Plan(
        changes=(held, *overtaking),
        operation=NewOperation(
            operation_id,
            kind,
            found.uuid,
            found.namespace,
            found.node_id,
            step=operations.FORCED if force else "",
            known=[operation.uuid for operation in planned],
        ),
        events=(Event("instance", found.uuid, f"instance {kind} requested", told, by=by),),
    )
