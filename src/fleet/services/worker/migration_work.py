"""What the workers of both nodes do for a migration. Every step may be repeated, by whichever process comes next.

    destination: receive ─ source: migrate ─ destination: settle ─ source: clean

Each worker looks at its own node's domains alone. The source knows whether the guest has left; then the destination is
asked whether it arrived. So neither a lost answer nor a dead worker leaves a doubt about where the guest is.
"""

from __future__ import annotations

from typing import Final

from fleet.hypervisor.contract import Fault, HypervisorError, MigrationSpec
from fleet.ledger.plan import AbortMove, Plan, SettleMove
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Ends, Step
from fleet.ledger.records.operations import LeasedOperation, OperationChange
from fleet.model.domain import DomainState, MigrationEndpoint
from fleet.model.errors import FleetError
from fleet.model.lifecycle import InstanceState, OperationState
from fleet.queue.jobs import WakeUp
from fleet.services.instances.console import take_console
from fleet.services.scheduling.migrate import CANCELLED
from fleet.services.worker import settle
from fleet.services.worker.worker_context import (
    Outcome,
    WorkerContext,
    driver_of,
    end,
    guest_facts,
    must,
    retry,
    retry_seconds,
    spec_of,
    teller,
    wait,
    wait_for_others,
    write,
)
from fleet.telemetry import get_logger

CLEAN_RETRY_SECONDS_MAX: Final = 300.0
SENT_TOGETHER_MAX: Final = 2
"""So many guests leave a node at a time: its worker has few hands, and others want something of it too."""
TURN_SECONDS: Final = 2.0

_log = get_logger(__name__)


def migrate(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    """Do the next step."""
    ends = migration.ends(shop.database, leased.instance_uuid)
    instance = instances.get(shop.database, leased.instance_uuid)
    if ends is None or instance is None:
        return end(shop, leased, OperationState.FAILED, "its move has ended; migrate the instance again")
    if leased.step == Step.SETTLE:
        return _settle(shop, leased, instance, ends)
    if leased.node_id == ends.source:
        return _copy(shop, leased, instance, ends)
    return _prepare(shop, leased, instance, ends)


def _prepare(shop: WorkerContext, leased: LeasedOperation, instance: InstanceView, ends: Ends) -> Outcome:
    """On the destination: put there what the guest needs."""
    if leased.step == Step.CANCEL:
        return _give_up(shop, leased, ends, OperationState.CANCELLED, CANCELLED)
    with shop.database.read() as conn:
        first = operations.unfinished(conn, instance.uuid)[:1]
    others = [operation for operation in first if operation.uuid != leased.uuid]
    shared = migration.sees_disk(shop.database, instance.uuid, ends.destination)
    if others or migration.is_cleaning(shop.database, instance.uuid, leased.node_id, copies=not shared):
        return wait_for_others(shop, leased)
    if leased.attempts > leased.attempts_max:
        why = f"{leased.attempts_max} attempts ended without an answer"
        return _give_up(shop, leased, ends, OperationState.FAILED, why)
    shop.context.fault("worker_before_hypervisor_receive")
    try:
        driver_of(shop, leased).receive(spec_of(shop, leased, instance), teller(shop, leased), shared=shared)
    except HypervisorError as error:
        if error.transient and leased.attempts < leased.attempts_max:
            return retry(shop, leased, error.detail, retry_seconds(leased.attempts))
        return _give_up(shop, leased, ends, OperationState.FAILED, error.detail)
    shop.context.fault("worker_after_hypervisor_receive")
    if not _pass_on(shop, leased, ends.source, Step.COPY):
        return _give_up(shop, leased, ends, OperationState.CANCELLED, CANCELLED)
    return Outcome.REDIRECTED


def _copy(shop: WorkerContext, leased: LeasedOperation, instance: InstanceView, ends: Ends) -> Outcome:
    """On the source: send the guest; it runs on meanwhile."""
    if leased.step == Step.COPY and migration.sent_before(shop.database, leased) >= SENT_TOGETHER_MAX:
        return wait(shop, leased, "waits for other migrations from its node", TURN_SECONDS)
    nodes = {node.node_id: node for node in migration.listing(shop.database)}
    destination = nodes.get(ends.destination)
    landing = None if destination is None else destination.landing

    def cancelled() -> bool:
        # Asked even without a landing: the guest may have left in an earlier attempt.
        if landing is None:
            return True
        try:
            return _is_cancelled(shop, leased)
        except FleetError:
            return False  # asked again in a moment

    shop.context.fault("worker_before_hypervisor_migrate")
    try:
        driver_of(shop, leased).migrate(
            MigrationSpec(
                instance.uuid,
                landing or MigrationEndpoint(uri=""),
                running=instance.state is not InstanceState.STOPPED,
                shared=migration.sees_disk(shop.database, instance.uuid, ends.destination),
                progress=teller(shop, leased),
                cancelled=cancelled,
            )
        )
    except HypervisorError as error:
        if error.transient:
            # However often: only this node can say whether the guest is still here.
            return retry(shop, leased, error.detail, retry_seconds(leased.attempts))
        if landing is None:
            return _give_up(shop, leased, ends, OperationState.FAILED, "the destination takes no guests any more")
        state = OperationState.CANCELLED if error.fault is Fault.CANCELLED else OperationState.FAILED
        return _give_up(shop, leased, ends, state, error.detail)
    shop.context.fault("worker_after_hypervisor_migrate")
    _pass_on(shop, leased, ends.destination, Step.SETTLE)
    return Outcome.REDIRECTED


def _settle(shop: WorkerContext, leased: LeasedOperation, instance: InstanceView, ends: Ends) -> Outcome:
    """On the destination: the guest has left its source; record that it is here."""
    driver = driver_of(shop, leased)
    try:
        state = next((domain.state for domain in driver.domains() if domain.uuid == instance.uuid), None)
        if state is DomainState.PAUSED and instance.state is InstanceState.STOPPED:
            driver.stop(instance.uuid, force=True)
    except HypervisorError as error:
        return retry(shop, leased, error.detail, retry_seconds(leased.attempts))
    if state is None:
        return _lost(shop, leased, ends)
    try:
        # A simulated guest writes no log, and on shared storage the log is here already.
        if driver.abilities() is not None and driver.has_own_copy(instance.uuid):
            driver.keep_console(instance.uuid, take_console(shop.context, instance.uuid, ends.source))
    except FleetError as error:
        _log.warning("console.left_behind", instance_id=instance.uuid, node=instance.node, reason=error.detail)
    cleaning = migration.cleaning(shop.context.new_uuid(), leased, ends.source)
    guest = guest_facts(shop, leased)
    arrived = InstanceChange(uuid=instance.uuid, node_id=ends.destination, guest=guest or None)
    payload = {"node": leased.node, "previous_node": instance.node, "operation": leased.uuid}
    plan = Plan(
        charge=SettleMove(instance.uuid),
        changes=(arrived, OperationChange(leased=leased)),
        operation=cleaning,
        events=(Event("instance", instance.uuid, "instance migrated", payload),),
        fault="worker_before_settle_migrate_commit",
    )
    write(shop, leased, plan)
    shop.context.fault("worker_after_settle_migrate")
    shop.context.wake(WakeUp(cleaning.uuid, ends.source))
    return Outcome.DONE


def clean(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    """Remove what a migration left on the node without the guest. A disk that the guest may use stays."""
    must(operations.heartbeat(shop.database, leased, shop.heartbeat.seconds))
    with shop.database.read() as conn:
        is_here = operations.charged_node(conn, leased.instance_uuid) == leased.node_id
    if is_here:
        return end(shop, leased, OperationState.CANCELLED, "the instance is on this node")
    try:
        driver, uuid = driver_of(shop, leased), leased.instance_uuid
        keeps = not driver.has_own_copy(uuid) if leased.step == Step.LEFTOVER else leased.step == operations.KEEP_DISKS
        driver.delete(uuid, keep_disks=keeps or migration.sees_disk(shop.database, uuid, leased.node_id))
    except HypervisorError as error:
        return retry(shop, leased, error.detail, retry_seconds(leased.attempts, CLEAN_RETRY_SECONDS_MAX))
    shop.context.fault("worker_after_hypervisor_clean")
    write(shop, leased, Plan(changes=(OperationChange(leased=leased),)))
    return Outcome.DONE


def _pass_on(shop: WorkerContext, leased: LeasedOperation, node_id: int, step: Step) -> bool:
    """Give the operation to the other node. False: it was cancelled meanwhile, which comes too late for SETTLE."""
    passed = OperationChange(
        leased=leased,
        state=OperationState.PENDING,
        node_id=node_id,
        step=step,
        unless_step=None if step is Step.SETTLE else Step.CANCEL,
    )
    if not settle.write(shop.database, leased, Plan(changes=(passed,))):
        must(step is not Step.SETTLE and _is_cancelled(shop, leased))
        return False
    shop.context.wake(WakeUp(leased.uuid, node_id, leased.number))
    return True


def _is_cancelled(shop: WorkerContext, leased: LeasedOperation) -> bool:
    found = operations.get(shop.database, leased.uuid)
    return found is not None and found.step == Step.CANCEL


def _give_up(shop: WorkerContext, leased: LeasedOperation, ends: Ends, state: OperationState, why: str) -> Outcome:
    """The guest stays on its source, which is certain; the destination is cleaned."""
    cleaning = migration.cleaning(shop.context.new_uuid(), leased, ends.destination)
    ended = OperationChange(leased=leased, state=state, error=why)
    write(shop, leased, Plan(charge=AbortMove(leased.instance_uuid, why), changes=(ended,), operation=cleaning))
    shop.context.fault("worker_after_migration_given_up")
    shop.context.wake(WakeUp(cleaning.uuid, ends.destination))
    return Outcome.CANCELLED if state is OperationState.CANCELLED else Outcome.FAILED


def _lost(shop: WorkerContext, leased: LeasedOperation, ends: Ends) -> Outcome:
    """The guest is on neither node: somebody removed it. Both keep its files, which are all that is left of it."""
    why = "the guest is on neither node; its disks are kept on both"
    told = InstanceChange(uuid=leased.instance_uuid, error=why)
    ended = OperationChange(leased=leased, state=OperationState.FAILED, error=why)
    write(shop, leased, Plan(charge=AbortMove(leased.instance_uuid, why), changes=(told, ended)))
    return Outcome.FAILED
