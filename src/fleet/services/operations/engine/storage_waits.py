"""An operation has met an offline storage. It waits, unless a cancel, its deadline or a forced stop ends it.

| kind                  | after a cancel                                       | before a forced stop                  |
|-----------------------|------------------------------------------------------|---------------------------------------|
| start, stop, reboot   | ends                                                 | ends                                  |
| sleep                 | ends; the guest watcher reports a finished save      | ends                                  |
| snapshot              | ends; the node's next copy removes its files         | the stop's request ends it            |
| resize                | ends; the charge stays until the node reads the size | ends                                  |
| resize of hardware    | cannot be cancelled                                  | is passed: its guest is off           |
| restore               | ends, unless it may have replaced a disk             | is passed: its guest is off           |
| fork                  | ends; the charge stays until a clean-up has run      | the stop fails: there is no guest yet |
| create                | ends before it needs the storage                     | likewise                              |
| evacuate, revive      | ends before it needs the storage                     | its instance takes no stop            |
| of a disk or a CD-ROM | ends in its `begin`                                  | the stop's request cancels it         |
| move of a disk        | its worker undoes it, or leaves a leftover           | the stop's request cancels it         |
| rescue, end_rescue    | ends; another `end_rescue` removes the disk          | the stop's request cancels it         |
| migrate               | its source aborts it without the storage             | likewise; after the copy it settles   |
| delete                | cannot be cancelled                                  | powers the guest off itself           |

Only the nodes of a migration know where its guest is, so `agent/moves/migrate.py` acts from the copy on.
With `AUTO_LEAVE_BROKEN_HOST`, a running guest on shared storage settles without that storage, and can leave again.
"""

from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import REPLACING_STEP, Interruption, MigrationStep, WorkResult
from fleet.model.operations.waits import DiskWait
from fleet.services.operations.changes import resize
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine import disk_waits, stalls, undo
from fleet.services.operations.engine.held_operation import HeldOperation, Text, current_kind, operation_call
from fleet.services.operations.moves import migrate
from fleet.services.operations.power import rescue
from fleet.services.operations.snapshots import restore


@operation_call("operation.wait_for_storage", *OperationKind)
def wait_for_storage(operation: HeldOperation, problem: Text) -> WorkResult:
    """Tenants read the error, so `SUBJECT at PATH CAUSE` keeps only its subject. The node's events have the rest."""
    leased = operation.leased
    subject, _, path_and_cause = problem.partition(" at ")
    public_problem = f"{subject} is offline" if path_and_cause else problem
    ending = operation.interruption()
    if ending is not None and ending.state is OperationState.FAILED:
        ending = ending._replace(reason=f"{ending.reason}; {public_problem}")
    result = _end_without_storage(operation, ending)
    if result is not None:
        return result
    result = disk_waits.wait(operation, DiskWait.STORAGE, public_problem)
    stalls.announce(operation.ctx, leased)
    return result


def _end_without_storage(operation: HeldOperation, ending: Interruption | None) -> WorkResult | None:
    """None: the operation must wait."""
    leased = operation.leased
    kind = current_kind(leased)
    gives_way = kind not in {OperationKind.RESTORE, OperationKind.FORK} and stalls.precedes_forced_stop(operation)
    if gives_way:
        ending = Interruption(OperationState.CANCELLED, stalls.FORCED_STOP)
    if ending is None:
        return None
    is_asked_for = gives_way or leased.cancel_requested_at is not None
    result = None
    match kind:
        case OperationKind.START | OperationKind.STOP | OperationKind.REBOOT if is_asked_for:
            result = operation.end(*ending)
        # Any later request interrupts a sleep, but needs to know whether an earlier attempt has saved the guest.
        case OperationKind.SLEEP if is_asked_for or leased.attempts == 1:
            result = operation.end(*ending)
        case OperationKind.RESCUE:
            result = rescue.give_up(operation, ending, is_removed=False)
        case OperationKind.SNAPSHOT | OperationKind.END_RESCUE:
            result = operation.end(*ending)
        case OperationKind.RESIZE if not leased.refits:
            result = resize.end_unreported(operation, ending)
        case OperationKind.RESTORE if not _may_have_replaced(operation):
            result = operation.scope.call(restore.failed, leased, ending.reason, None, is_in_doubt=False)
        case OperationKind.FORK:
            operation.require_charge()
            clean_up = clean.after_fork(operation.ctx.new_uuid(), leased)
            in_error = undo.never_created(leased.instance_uuid, ending.reason)
            result = operation.end(*ending, Plan(changes=(in_error,), operation=clean_up))
        case OperationKind.MIGRATE if leased.step == MigrationStep.PREPARE:
            result = operation.scope.call(migrate.abort, leased, ending.reason, cancelled=True)
    return result


def _may_have_replaced(operation: HeldOperation) -> bool:
    stored = operations.get(operation.db, operation.leased.uuid)  # `leased` may have the step from before this attempt
    return stored is None or stored.step == REPLACING_STEP
