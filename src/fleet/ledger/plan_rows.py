"""The rows of a plan other than its charge, in lock order: changed instances and operations, then new rows."""

from collections.abc import Mapping, Sequence

from fleet.ledger.db.statements import Batch, StatementResult
from fleet.ledger.plan import AddCharge, Outdated, Plan, Rollback
from fleet.ledger.records import cdroms, instances, operations
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.history import decisions
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.task_state import tasks
from fleet.model.errors import NetworksChanged

_JOINERS = "namespaces whose instances join networks without a record"


def write(batch: Batch, plan: Plan) -> None:
    required = into(batch, plan)
    check(required, batch.send())


def into(batch: Batch, *plans: Plan) -> Mapping[int, str]:
    """Add the rows to a batch. Return the positions of the statements that must match, with the kind of their row."""
    required: dict[int, str] = {}
    for adding in (plan.disk_snapshot for plan in plans if isinstance(plan.disk_snapshot, disk_snapshots.Adding)):
        required[len(batch)] = "namespace"
        namespaces.TOUCH.into(batch, name=adding.snapshot.namespace)
    for change in (change for plan in plans for change in plan.changes):
        if isinstance(change, instances.InstanceChange):
            if not change.optional:
                required[len(batch)] = "instance"
            instances.change(batch, change)
        else:
            if not (isinstance(change, operations.Ending) and change.optional):
                required[len(batch)] = "operation"
            operations.change(batch, change)
    required |= _lock_owners(batch, plans)
    for plan in plans:
        if plan.instance is not None:
            assert isinstance(plan.charge, AddCharge), "a new instance needs a charge"
            instances.insert(batch, plan.instance, plan.charge.node_id, plan.decision.id if plan.decision else None)
        if plan.operation is not None:
            if plan.operation.known is not None:
                required[len(batch)] = "operation"
            operations.insert(batch, plan.operation)
        if plan.disk_snapshot is not None:
            position = disk_snapshots.change(batch, plan.disk_snapshot)
            if position is not None:
                required[position] = "snapshot"
        required |= _change_cdroms(batch, plan)
        if plan.task is not None:
            required[len(batch)] = "task"
            tasks.change(batch, plan.task)
        if plan.decision is not None:
            decisions.insert(batch, plan.decision)
        for event in plan.events:
            event.write(batch)
    return required


def _change_cdroms(batch: Batch, plan: Plan) -> dict[int, str]:
    of_new_instance = plan.instance.cdrom_holds if plan.instance else ()
    positions = [cdroms.change(batch, wanted) for wanted in (*of_new_instance, *plan.cdroms)]
    return {position: "cdrom" for position in positions if position is not None}


def _lock_owners(batch: Batch, plans: Sequence[Plan]) -> dict[int, str]:
    required = {}
    owners = {plan.instance.namespace for plan in plans if plan.instance is not None}
    unrecorded = {name for plan in plans if plan.joins for name in plan.joins.names}
    if unrecorded:
        required[len(batch)] = _JOINERS
        namespaces.LOCK_JOINERS.into(batch, names=owners, skipped=len(owners) - 1, unrecorded=unrecorded)
    elif owners:
        required[len(batch)] = "namespace"
        namespaces.LOCK_ALL.into(batch, names=owners, skipped=len(owners) - 1)
    return required


def check(required: Mapping[int, str], results: Sequence[StatementResult]) -> None:
    for position, kind in required.items():
        if results[position].matched != 1:
            raise Rollback(Outdated("namespace" if kind == _JOINERS else kind))
        if kind == _JOINERS and results[position].rows[0][0]:
            raise NetworksChanged
