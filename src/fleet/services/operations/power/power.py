"""Start, stop and reboot: the request, and the reports of the node."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.networks import former_addresses
from fleet.ledger.plan import Plan
from fleet.ledger.records.events import Event, unrequested_stop
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import CancelRequest, Ending, NewOperation
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.access.actor import Actor
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import Conflict
from fleet.model.instances.sizes import GuestSizes
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState, RestartPolicy
from fleet.model.nodes.node import NodeState
from fleet.model.operations.operation import (
    FORCED,
    OperationView,
    WorkResult,
)
from fleet.model.operations.operation_params import PowerParams
from fleet.model.power import power_events
from fleet.model.storage.disk_change import DISK_KINDS
from fleet.model.tasks.maintenance import NODE_IN_MAINTENANCE
from fleet.services.base.context import Context
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.boot import boot_settings, cdrom_boot, second_copies, stale_target
from fleet.services.operations.boot.hardware import BootSpec, boot_spec_of
from fleet.services.operations.boot.stale_target import Redefinition
from fleet.services.operations.engine import stalls
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    CANCELLED,
    GONE,
    HeldOperation,
    Text,
    end_as_read,
    operation_call,
)
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, AcceptedRequest, own_instance, submit
from fleet.services.operations.obstacles import Situation, When
from fleet.services.operations.power import end_rescue, shutdown
from fleet.services.operations.snapshots import snapshot_schedule

NODE_ERROR_SECONDS: Final = 60.0  # between two tries to restart a guest on a node in error
RESULTS: Final = {
    OperationKind.START: (InstanceState.RUNNING, power_events.STARTED),
    OperationKind.STOP: (InstanceState.STOPPED, power_events.STOPPED),
    OperationKind.REBOOT: (InstanceState.RUNNING, power_events.REBOOTED),
}
HARD_REBOOT_DEADLINE_SECONDS: Final = 600  # a node that returns hours later must not reboot the guest


# The request


def change_power(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    kind: OperationKind,
    *,
    force: bool = False,
    shutdown_seconds: int | None = None,
    from_cdrom: bool = False,
    new_tpm: bool = False,
    by: Actor,
) -> AcceptedRequest:
    """Carry out a user's request. After a stop, a maintenance no longer starts the guest that it has stopped.

    The exception is the admin's stop of a guest that has not obeyed the maintenance, which only finishes that work.
    """
    is_for_maintenance = kind is OperationKind.STOP and namespace is None and _holds_up_maintenance(ctx.database, uuid)
    accepted = queue_power_change(
        ctx,
        uuid,
        namespace,
        kind,
        force=force,
        shutdown_seconds=shutdown_seconds,
        from_cdrom=from_cdrom,
        new_tpm=new_tpm,
        by=by,
    )
    if kind is OperationKind.STOP and not is_for_maintenance:
        maintenance_guests.forget(ctx.database, uuid)
        if accepted.operation_id is None:
            _acknowledge_stop(ctx, uuid, by)
    return accepted


def _holds_up_maintenance(db: Database, uuid: str) -> bool:
    if not maintenance_guests.has(db, uuid) or shutdown.unanswered(db, uuid, OperationKind.STOP) is None:
        return False
    return own_instance(db, uuid, None).state is InstanceState.RUNNING


def _acknowledge_stop(ctx: Context, uuid: str, by: Actor) -> None:
    """The stop of a guest that has crashed or powered itself off says that it may stay off."""
    instance = own_instance(ctx.database, uuid, None)
    if instance.shown_state != InstanceState.STOPPED:
        return
    if instance.error is None and unrequested_stop(ctx.database, uuid) is None:
        return
    state, message = RESULTS[OperationKind.STOP]
    change = InstanceChange(uuid=uuid, states={state}, as_of_us=instance.updated_at_us, to_state=state)
    event = Event("instance", uuid, message, {"node": instance.node}, by=by)
    submit(ctx, Plan(changes=(change,), events=(event,)))


def queue_power_change(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    kind: OperationKind,
    *,
    force: bool = False,
    shutdown_seconds: int | None = None,
    from_cdrom: bool = False,
    new_tpm: bool = False,
    by: Actor,
) -> AcceptedRequest:
    """Queue a start, stop or reboot behind the instance's other operations. `force` does not ask the guest.

    `shutdown_seconds` overrides the instance's timeout, and that of a stop that is under way.
    """
    is_graceful = not force and kind is not OperationKind.START
    is_hard_reboot = force and kind is OperationKind.REBOOT
    for _ in range(TRIES_MAX):
        situation = read_situation(ctx.database, uuid, namespace, forced=force)
        require_accepted(kind, situation, When.SOON)
        instance = situation.instance
        queue = situation.queue
        assert instance.node_id is not None
        if from_cdrom:
            cdrom_boot.require_possible(situation)
        if new_tpm and not instance.virtual_hardware.tpm:
            remedy = f"`fleet instance update {instance.uuid} --tpm`"
            raise Conflict(f"the instance has no TPM; give it one with {remedy}")
        last = situation.last_power_change(kind)
        replaced = _replaced_stop(queue, last, shutdown_seconds) if kind is OperationKind.STOP else []
        if not replaced and _is_redundant(kind, situation):
            return AcceptedRequest(uuid, instance.shown_state, last.uuid if last else None)
        require_accepted(kind, situation)
        if kind is OperationKind.STOP and _disturbs_maintenance(ctx.database, instance, kind, force=force):
            raise Conflict(NODE_IN_MAINTENANCE, state=str(instance.state))
        timeout_seconds = shutdown_seconds or instance.shutdown_seconds
        params = PowerParams(
            shutdown_seconds=timeout_seconds if is_graceful else None, from_disc=from_cdrom, new_tpm=new_tpm
        )
        operation = NewOperation(
            uuid=ctx.new_uuid(),
            kind=kind,
            instance_uuid=uuid,
            namespace=instance.namespace,
            node_id=instance.node_id,
            step=FORCED if force else "",
            known=[earlier.uuid for earlier in queue],
            params=params.stored() or None,
            deadline_seconds=HARD_REBOOT_DEADLINE_SECONDS if is_hard_reboot else None,
            by=by,
        )
        payload = {"operation": operation.uuid, "force": force}
        if new_tpm:
            payload["new_tpm"] = True
        event = Event("instance", uuid, f"instance {kind} requested", payload, by=by)
        unchanged = InstanceChange(uuid=uuid, states={instance.state}, on_node=instance.node_id)
        changes = (unchanged, *replaced, *_overtaken(queue, kind, force=force))
        plan = Plan(changes=changes, operation=operation, events=(event,))
        if submit(ctx, plan, "api_after_power_commit_before_wake"):
            return AcceptedRequest(uuid, instance.shown_state, operation.uuid)
    raise Conflict(CONTENDED)


def _replaced_stop(
    queue: Sequence[OperationView], last: OperationView | None, shutdown_seconds: int | None
) -> list[Ending]:
    """End a graceful stop that has another timeout. Joining it could give up earlier than the user has asked."""
    if last is None or last.kind is not OperationKind.STOP or last.forced or last.cancel_requested_at is not None:
        return []
    if shutdown_seconds in {None, last.shutdown_seconds} or last.power_cut:
        return []
    if last is not queue[-1]:  # the new stop would come after work that expects a stopped guest
        problem = f"a stop with a timeout of {last.shutdown_seconds} s is under way, and other operations wait for it"
        raise Conflict(f"{problem}; its timeout can no longer change", operation=last.uuid)
    return [Ending(last.uuid, "a stop with another timeout was asked for", overtakes=True)]


def _disturbs_maintenance(db: Database, instance: InstanceView, kind: OperationKind, *, force: bool) -> bool:
    runs_guest = kind is not OperationKind.STOP or (instance.sleeping and not force)  # such a stop wakes it first
    return runs_guest and maintenance_guests.must_stay_off(db, instance.uuid, instance.node)


def _is_redundant(kind: OperationKind, situation: Situation) -> bool:
    """Whether the queue leads to the wanted state already."""
    instance = situation.instance
    last = situation.last_power_change(kind)
    if last is None:
        if instance.rescue is not None or instance.sleeping or instance.pause_reason is not None:
            return False
    elif last.cancel_requested_at is not None or last.kind is OperationKind.SLEEP:
        return False
    elif last.kind is kind:
        return last.forced or not situation.forced
    if situation.ends_stopped(kind):
        return kind is OperationKind.STOP
    return kind is OperationKind.START


def _overtaken(queue: Sequence[OperationView], kind: OperationKind, *, force: bool) -> list[Ending | CancelRequest]:
    """Return the changes that keep a request from waiting for a guest or for the delay of a restart.

    | request     | ends, unless a worker holds it    | if a worker holds it                                         |
    |-------------|-----------------------------------|--------------------------------------------------------------|
    | start, stop | a restart                         | It finishes first.                                           |
    | forced stop | a start, reboot or graceful stop  | A stop ends too. The others could start the guest afterwards.|
    | hard reboot | likewise                          | The worker of a stop or reboot is asked to give up.          |

    A forced stop and a hard reboot also end a snapshot, whose copy can take hours. They ask a change of a data disk
    or a CD-ROM to give up, because it may be waiting for the guest, a fork, a download or a storage. Any stop cancels a
    booting rescue. Any other request cancels a scheduled snapshot in `begin`, which fleet's own starts pass too.
    """
    if not force:
        why = f"a {kind} was asked for"
        restarts = [Ending(earlier.uuid, why, optional=True) for earlier in queue if earlier.is_restart]
        return [*restarts, *(CancelRequest(earlier.uuid) for earlier in queue if earlier.kind is OperationKind.RESCUE)]
    is_stop = kind is OperationKind.STOP
    why = stalls.FORCED_STOP if is_stop else "a hard reboot was asked for"
    changes: list[Ending | CancelRequest] = []
    for earlier in queue:
        if earlier.kind is OperationKind.SNAPSHOT:
            changes.append(Ending(earlier.uuid, why, overtakes=True, optional=True))
        if earlier.kind in {*DISK_KINDS, OperationKind.RESCUE, OperationKind.END_RESCUE, OperationKind.CHANGE_DISC}:
            changes.append(CancelRequest(earlier.uuid))
        stops = earlier.kind is OperationKind.STOP
        if earlier.kind not in RESULTS or (stops and earlier.forced) or earlier.discards_memory:
            continue
        if not is_stop and earlier.kind is not OperationKind.START:
            changes.append(CancelRequest(earlier.uuid))
        changes.append(Ending(earlier.uuid, why, overtakes=is_stop and stops, optional=True))
    return changes


# The reports of the node


@dataclass(frozen=True, slots=True)
class PowerJob:
    sleeping: bool
    sizes: GuestSizes | None  # None: the guest has the size of its charge
    paused: bool = False
    boot_spec: BootSpec | None = None
    rescue_pool: str | None = None  # where a stop removes the disk of a rescue
    follows_host_boot: bool = False  # the guest may have gone to another node while its host was off
    redefinition: Redefinition | None = None


@operation_call("power.begin", *RESULTS)
def begin(operation: HeldOperation) -> PowerJob | WorkResult:
    must_wait = partial(_must_forced_stop_wait, operation) if operation.leased.is_forced_stop else operation.is_blocked
    is_blocked = must_wait()
    instance = operation.instance()  # read second, to see the result of an operation that has just ended
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if operation.leased.cancel_requested_at is not None:
        return operation.end(OperationState.CANCELLED, CANCELLED)
    if is_blocked:
        snapshot_schedule.cancel_among(operation.ctx, _ahead_of(operation), by=operation.by)  # a copy can take hours
        return operation.wait_while(must_wait)
    if operation.leased.is_restart and instance.restart is RestartPolicy.NO:
        return operation.end(OperationState.CANCELLED, "its instance no longer has the restart policy on-failure")
    # An earlier attempt may have cut the power, and then the guest must come up however late it is.
    may_expire = operation.leased.deadline_at is not None and operation.leased.attempts == 1
    if may_expire and (interruption := operation.interruption()):
        return operation.end(interruption.state, interruption.reason)
    if instance.state not in POWERED or instance.node_id is None:
        is_stalled = instance.state is InstanceState.CREATING
        advice = "; it waits for its node's storage, so stop it later, or delete it" if is_stalled else ""
        return operation.end(OperationState.FAILED, f"its instance is in state {instance.state}{advice}")
    if instance.node_id != operation.leased.node_id:
        return operation.hand_over(instance.node_id)
    sizes = instance.sizes if instance.next_size else None
    paused = instance.pause_reason is not None
    kind = operation.leased.kind
    may_boot = kind is OperationKind.REBOOT or (kind is OperationKind.START and not paused)
    held_back = _hold_back(operation, instance, may_boot=may_boot)
    if held_back is not None:
        return held_back
    if may_boot and not instance.sleeping:
        instance = boot_settings.renew(operation, instance)
    boot_spec = boot_spec_of(operation, instance) if may_boot or instance.sleeping else None
    follows_host_boot = operation.leased.is_after_failure and not operation.leased.is_restart
    return PowerJob(
        sleeping=instance.sleeping,
        sizes=sizes,
        paused=paused,
        boot_spec=boot_spec,
        follows_host_boot=follows_host_boot and not (boot_spec and boot_spec.problem),  # a problem ends it anyway
        rescue_pool=instance.pool if instance.rescue and kind is OperationKind.STOP else None,
        redefinition=stale_target.redefinition(operation, instance),
    )


def _hold_back(operation: HeldOperation, instance: InstanceView, *, may_boot: bool) -> WorkResult | None:
    """End or postpone an operation that would run a guest which must stay off."""
    leased = operation.leased
    if _disturbs_maintenance(operation.db, instance, leased.kind, force=leased.forced):
        return operation.end(OperationState.CANCELLED, NODE_IN_MAINTENANCE)  # its request came just before
    if may_boot and instance.is_in_rescue:  # the stop before it has failed, or was cancelled
        return operation.end(OperationState.CANCELLED, "its instance is still in a rescue; stop it first")
    if problem := cdrom_boot.late_problem(leased, instance):
        return operation.end(OperationState.FAILED, problem)
    if leased.kind is OperationKind.STOP:  # not `may_boot`: a guest that a restored ledger shows as paused may be off
        return None
    objection = second_copies.objection_to_boot(operation.db, instance)
    if objection is None:
        return None
    if not objection.is_final:
        return second_copies.wait(operation, objection.reason)
    if leased.discards_memory:  # its worker must discard that memory, and its boot spec then refuses the boot
        return None
    return operation.scope.call(failed, leased, objection.reason, still_asleep=instance.sleeping)


def _ahead_of(operation: HeldOperation) -> list[OperationView]:
    return list(takewhile(lambda queued: queued.uuid != operation.leased.uuid, operation.unfinished()))


def _must_forced_stop_wait(operation: HeldOperation) -> bool:
    """A stalled operation ends itself for a forced stop, unless it has no running guest. The stop then passes it."""
    ahead = [earlier for earlier in _ahead_of(operation) if not earlier.is_delete_behind_copy]
    if not ahead:
        return False
    first = ahead[0]
    if not stalls.is_stalled(operation.db, first):
        return True
    # The stop's request has missed those that a worker held at that moment.
    missed = [earlier for earlier in ahead if earlier.kind in RESULTS]
    if missed:
        submit(operation.ctx, Plan(changes=tuple(_overtaken(missed, OperationKind.STOP, force=True))))
        return True
    has_no_process = first.kind in {OperationKind.CREATE, OperationKind.FORK, OperationKind.RESTORE}
    return not (has_no_process or first.refits)


@operation_call("power.done", *RESULTS)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    result = operation.settle(_result(operation, guest))
    kind = operation.leased.kind
    if kind is not OperationKind.STOP:  # after the commit, so that no repeated report counts as a further boot
        former_addresses.follow_boot(operation.db, operation.instance_uuid, is_reboot=kind is OperationKind.REBOOT)
    return result


@operation_call("power.rescue_stopped", OperationKind.STOP)
def rescue_stopped(operation: HeldOperation, guest: GuestInfo | None, *, is_removed: bool) -> WorkResult:
    def settle(instance: InstanceView) -> WorkResult:
        stopped = _result(operation, guest)
        return operation.settle(
            end_rescue.with_end(operation.ctx, instance, stopped, is_removed=is_removed, by=operation.by)
        )

    return end_as_read(operation, settle)


def _result(operation: HeldOperation, guest: GuestInfo | None) -> Plan:
    state, message = RESULTS[operation.leased.kind]
    change = operation.change(states=POWERED, to_state=state, guest=facts_of(guest))
    event = operation.event(message, attempts=operation.leased.attempts)
    return Plan(changes=(change,), events=(event,))


def _is_node_in_error(operation: HeldOperation) -> bool:
    nodes = observed_domains.nodes(operation.db, [operation.leased.node_id])
    return any(node.state == NodeState.ERROR for node in nodes)


@operation_call("power.failed", *RESULTS)
def failed(operation: HeldOperation, error: Text, *, still_asleep: bool = False) -> WorkResult:
    operation.require_charge()
    if interruption := operation.interruption():
        return operation.end(interruption.state, interruption.reason)
    if still_asleep or operation.leased.kind is OperationKind.REBOOT:
        return operation.end(OperationState.FAILED, error)
    if operation.leased.is_after_failure and _is_node_in_error(operation):  # nothing else would start it later
        return operation.wait("waits until its node can write to its disk again", NODE_ERROR_SECONDS)
    change = operation.change(error=error)
    instance = operation.instance()
    is_after_restart = operation.leased.is_after_failure  # a pause has ended with the guest's process
    stays_paused = instance is not None and instance.pause_reason is not None and not is_after_restart
    if operation.leased.kind is OperationKind.START and not stays_paused:
        change = replace(change, states=POWERED, to_state=InstanceState.STOPPED)
    return operation.end(OperationState.FAILED, error, Plan(changes=(change,)))
