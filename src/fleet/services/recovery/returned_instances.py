"""The lost instances of a node that has returned get their former state back."""

from dataclasses import replace
from typing import Final

from fleet.ledger.nodes import broken_hosts
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import Handover, NewOperation
from fleet.ledger.records.queue import migration
from fleet.ledger.records.task_state import evacuation
from fleet.model.access.actor import RECOVERY
from fleet.model.lifecycle import SLEEPING, InstanceState, OperationKind
from fleet.model.operations.operation import (
    AFTER_RESTART,
    CREATING_STEP,
    STALE_MEMORY,
)
from fleet.model.operations.operation_params import PowerParams
from fleet.model.tasks.task import TaskKind
from fleet.services.base.context import Context
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.moves import displaced_disks
from fleet.services.recovery import disk_switches, moves_in_doubt
from fleet.services.recovery.loss import (
    state_without_loss,
)

RESUME_BATCH: Final = 200
ATTEMPTS_MAX: Final = 9  # a node that has just booted may need minutes for its networks and mounts
_RESUMED_BY: Final = {
    InstanceState.RUNNING: (OperationKind.START, AFTER_RESTART),
    InstanceState.STOPPED: (OperationKind.STOP, ""),  # the fence may have cancelled its stop
    InstanceState.CREATING: (OperationKind.CREATE, CREATING_STEP),  # its domain may exist, so it must not be redirected
}


def resume_returned(ctx: Context) -> None:
    """Give the lost instances of nodes that are active again their former state, unless they are moving away."""
    for uuid in evacuation.awaiting_clean_up(ctx.database, RESUME_BATCH):
        moves_in_doubt.ask_destination(ctx, uuid)
    returned = evacuation.returned(ctx.database, RESUME_BATCH)
    leaving = broken_hosts.awaited(ctx.database, TaskKind.EVACUATE) if returned else set()  # their node is still up
    for uuid in returned:
        if uuid in leaving:
            continue
        instance = instances.get(ctx.database, uuid)
        if instance is None or instance.node_id is None or migration.reservation(ctx.database, uuid):
            continue
        if not moves_in_doubt.confirm_node(ctx, instance):
            continue
        if put_backs := displaced_disks.open_clean_ups(ctx.database, uuid):
            for put_back in put_backs:
                if put_back.node_id != instance.node_id:  # a move in doubt has been resolved since
                    submit(ctx, Plan(changes=(Handover.of(put_back, instance.node_id),)))
            continue
        state = state_without_loss(instance)
        sleeps = instance.lost_from == SLEEPING
        operation = None
        if state in _RESUMED_BY and not sleeps:  # the comparison of the domains resolves an instance in error
            kind, step = _RESUMED_BY[state]
            operation = NewOperation(
                uuid=ctx.new_uuid(),
                kind=kind,
                instance_uuid=uuid,
                namespace=instance.namespace,
                node_id=instance.node_id,
                step=step,
                attempts_max=ATTEMPTS_MAX,
                params=PowerParams(stale_memory=True).stored() if instance.lost_from == STALE_MEMORY else None,
                by=RECOVERY,
            )
        back = InstanceChange(
            uuid=uuid,
            states={InstanceState.LOST},
            as_of_us=instance.updated_at_us,
            to_state=state,
            sleeping=sleeps,
            error=instance.error if state is InstanceState.ERROR else None,
        )
        back = disk_switches.at_return(back, instance)
        event = Event(
            "instance",
            uuid,
            "instance returned with its node",
            {"node": instance.node, "state": str(state)},
            by=RECOVERY,
        )
        plan = Plan(changes=(back, *clean.end_doubts(ctx.database, uuid)), operation=operation, events=(event,))
        submit(ctx, replace(plan, fault="reconciler_before_resume_commit"))
