"""Applies the table of `kinds.py` to an instance: for requests, retries, dry runs, tasks and the list of its actions.

A rule that depends on a request's arguments, or on capacity, is in the module of that request.
"""

from collections.abc import Collection, Iterator
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.ledger.records.instances import InstanceView
from fleet.model.access.permissions import Permission
from fleet.model.errors import Busy, FleetError, RateLimited
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.services.access.caller import Caller
from fleet.services.operations.engine.submit import own_instance
from fleet.services.operations.kinds import KINDS
from fleet.services.operations.obstacles import CHECKS, Obstacle, Situation, When, missing_feature, wrong_state

OPEN_MAX: Final = 8  # operations in the queue of one instance
RETRY_AFTER_SECONDS: Final = 30
SCHEDULE_SNAPSHOTS: Final = "schedule_snapshots"  # an action that is an update, and no operation


def read_situation(db: Database, uuid: str, namespace: str | None, *, forced: bool = False) -> Situation:
    queue = operations.unfinished(db, uuid)
    instance = own_instance(db, uuid, namespace)  # read second, to see the result of an operation that has just ended
    return Situation(db, instance, queue, forced)


def refusal_of(
    kind: OperationKind, situation: Situation, when: When = When.NOW, *, despite: Collection[Obstacle] = ()
) -> FleetError | None:
    """None: the kind is accepted. The plan of the new operation must fail if instance or queue change meanwhile."""
    return next(filter(None, _checks(kind, situation, when, despite)), None)


def require_accepted(
    kind: OperationKind, situation: Situation, when: When = When.NOW, *, despite: Collection[Obstacle] = ()
) -> None:
    refusal = refusal_of(kind, situation, when, despite=despite)
    if refusal is not None:
        raise refusal


def actions(db: Database, instance: InstanceView, caller: Caller) -> dict[str, str | None]:
    """Return why each request of this caller would be refused now, whatever its arguments. None: it is accepted."""
    questions = {str(kind): (kind, When.NOW, row.permission) for kind, row in KINDS.items() if row.permission}
    questions[SCHEDULE_SNAPSHOTS] = (OperationKind.SNAPSHOT, When.EVER, Permission.MANAGE_GUESTS)
    if instance.state is InstanceState.DELETED:
        return dict.fromkeys(questions, "the instance is deleted")
    situation = Situation(db, instance, operations.unfinished(db, instance.uuid), forced=True)
    refusals = {
        name: refusal_of(kind, situation, when) if caller.may(permission) else caller.refusal(permission)
        for name, (kind, when, permission) in questions.items()
    }
    return {name: None if refusal is None else refusal.public_message for name, refusal in refusals.items()}


def _checks(
    kind: OperationKind, situation: Situation, when: When, despite: Collection[Obstacle]
) -> Iterator[FleetError | None]:
    """Yield the result of each check. The caller stops at the first refusal, so that later checks read nothing."""
    accepts = KINDS[kind].accepts

    def obstacles(counts: When) -> Iterator[FleetError | None]:
        for obstacle, check in CHECKS.items():
            if check.counts is counts and obstacle in accepts.refused_by and obstacle not in despite:
                yield check.refusal(situation, accepts)

    yield from obstacles(When.EVER)
    # A request that needs no new operation needs nothing of the host, but a schedule will.
    if when is not When.SOON:
        yield missing_feature(situation, accepts)
    if when >= When.SOON:
        yield from obstacles(When.SOON)
        yield wrong_state(situation, accepts)
    if when >= When.NOW:
        yield _no_place_in_queue(kind, situation)
        yield from obstacles(When.NOW)


def _no_place_in_queue(kind: OperationKind, situation: Situation) -> FleetError | None:
    row = KINDS[kind]
    is_forced = situation.forced and kind in {OperationKind.STOP, OperationKind.REBOOT}
    for earlier in situation.queue:
        if is_forced and kind is OperationKind.STOP and earlier.is_delete_behind_copy:  # it may run for hours yet
            continue
        freezes_charge = kind is OperationKind.MIGRATE and earlier.disks_before is not None  # as behind a disk change
        if freezes_charge or earlier.kind not in row.waits_behind:
            return Busy(f"the instance has an unfinished {earlier.kind}; wait for it", operation=earlier.uuid)
    if len(situation.queue) < OPEN_MAX or is_forced or row.joins_full_queue:
        return None
    problem = f"the instance has {len(situation.queue)} unfinished operations; wait for them, or stop it with force"
    return RateLimited(problem, retry_after_seconds=RETRY_AFTER_SECONDS)
