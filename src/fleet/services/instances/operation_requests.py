"""Asking for work on an instance: read it, plan the operation, write the plan, wake the node's worker."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import OperationView
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context

READINGS_MAX: Final = 4
"""How often an instance is read that changed before the plan for it was written."""


def require_machine(instance: InstanceView) -> None:
    """Check that fleet made the instance's machine, before anything is asked of that.

    Raises:
        Conflict: it is external.
    """
    if instance.external:
        problem = (
            "the instance is external: fleet holds its room and does nothing with its machine; it can only be deleted"
        )
        raise Conflict(problem, state=str(instance.state))


def request_operation(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    plan_for: Callable[[InstanceView, Sequence[OperationView]], Plan | str | None],
    *,
    fault: str,
) -> tuple[InstanceView, str | None]:
    """Plan an operation on an instance; `namespace` None is an operator, who may ask for any.

    `plan_for` is given the instance and its unfinished operations. Where one of them leads to what is wanted it returns
    that one's uuid, and None where nothing is to be done. A plan without an operation does all of it at once.

    Returns:
        The instance as it was found, and the operation that does what is wanted, if any.

    Raises:
        NotFound: no such instance, or another namespace's, or deleted already.
        Conflict: others change it faster than it can be read; and what `plan_for` raises.
    """
    for _ in range(READINGS_MAX):
        with ctx.database.read() as conn:
            unfinished = operations.unfinished(conn, uuid)
        # Read after its operations: one that has ended left its state behind.
        found = instances.get(ctx.database, uuid)
        if found is None or found.state is InstanceState.DELETED or namespace not in {None, found.namespace}:
            raise NotFound("no such instance")
        plan = plan_for(found, unfinished)
        if not isinstance(plan, Plan):
            return found, plan
        (outcome,) = apply(ctx.database, [plan])
        if isinstance(outcome, Outdated):
            continue
        if plan.operation is None:
            return found, None
        ctx.fault(fault)
        ctx.wake(WakeUp(plan.operation.uuid, plan.operation.node_id))
        return found, plan.operation.uuid
    raise Conflict("the instance is being changed by others; try again")
