"""What the handlers of operations share: a worker's means, and the ways in which an attempt ends."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from typing import Any, Final

from fleet.hypervisor.contract import DomainSpec, Fault, Hypervisor, HypervisorError, Progress
from fleet.ledger.capacity import gpus
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import images, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import LeasedOperation, OperationChange
from fleet.measure.facts import Machine
from fleet.model.errors import FleetError
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.services.context import Context
from fleet.services.worker import settle
from fleet.services.worker.heartbeat import Heartbeat
from fleet.telemetry import get_logger

RETRY_SECONDS_FIRST: Final = 1.0
RETRY_SECONDS_MAX: Final = 60.0
PROGRESS_SECONDS: Final = 1.0
NOT_KEPT_IN_DOMAIN: Final = frozenset({"user_data", "name", "cpus", "memory_mb", "disk_gb"})
"""User data may hold secrets, and the domain itself shows the rest."""

_log = get_logger(__name__)


class Outcome(StrEnum):
    """How one wake-up ended."""

    NOT_TAKEN = "not_taken"
    DONE = "done"
    RETRY = "retry"
    WAITS = "waits"
    REDIRECTED = "redirected"
    FAILED = "failed"
    CANCELLED = "cancelled"
    LEASE_LOST = "lease_lost"


class Presence(StrEnum):
    """What the hypervisor proves about a domain."""

    PRESENT = "present"
    ABSENT = "absent"
    UNKNOWN = "unknown"


class LeaseLost(Exception):
    """The guarded write matched nothing: another worker has the operation. Rolls the unit back."""


@dataclass(frozen=True, slots=True)
class WorkerContext:
    """What a worker needs to carry operations out. `hypervisor_of` answers the driver of a node by its name.

    `progressed` gets the uuid of an operation that is not stuck, however long it takes. `node` is the only node whose
    operations the worker may take; empty: any. `machine` runs the guests; None: they are simulated.
    """

    context: Context
    hypervisor_of: Callable[[str], Hypervisor]
    heartbeat: Heartbeat
    owner: str
    progressed: Callable[[str], None] = lambda _operation: None
    node: str = ""
    machine: Machine | None = None

    @property
    def database(self) -> Database:
        """The ledger's database."""
        return self.context.database


def retry_seconds(attempts: int, longest: float = RETRY_SECONDS_MAX) -> float:
    """The pause after the `attempts`-th attempt: doubled each time, up to `longest`."""
    return float(min(longest, RETRY_SECONDS_FIRST * 2 ** min(attempts - 1, 30)))


def presence_of(shop: WorkerContext, leased: LeasedOperation) -> Presence:
    try:
        found = {domain.uuid for domain in driver_of(shop, leased).domains()}
    except HypervisorError as error:
        _log.warning("domain.unproven", instance_id=leased.instance_uuid, node=leased.node, reason=error.detail)
        return Presence.UNKNOWN
    return Presence.PRESENT if leased.instance_uuid in found else Presence.ABSENT


def wait_for_others(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    """Give the attempt back. The end of the other operation wakes this one; should that be lost, the sweeper does."""
    return wait(shop, leased, "waits for another operation on it")


def wait(shop: WorkerContext, leased: LeasedOperation, why: str, seconds: float = 0) -> Outcome:
    """Give the attempt back: nothing was tried."""
    waits = OperationChange(
        leased=leased, state=OperationState.PENDING, error=why, retry_seconds=seconds, counted=False
    )
    write(shop, leased, Plan(changes=(waits,)))
    return Outcome.WAITS


def write(shop: WorkerContext, leased: LeasedOperation, plan: Plan) -> None:
    """Write what a worker found out.

    Raises:
        LeaseLost: another worker has the operation, or its move has ended.
    """
    must(settle.write(shop.database, leased, plan))


def guest_facts(shop: WorkerContext, leased: LeasedOperation) -> Mapping[str, Any]:
    """What the node says of the guest now; empty: nothing, and the guest watcher asks again."""
    try:
        found = asdict(driver_of(shop, leased).guest(leased.instance_uuid))
    except HypervisorError as error:
        _log.warning("guest.unknown", instance_id=leased.instance_uuid, node=leased.node, reason=error.detail)
        return {}
    return found if any(found.values()) else {}


def retry(shop: WorkerContext, leased: LeasedOperation, error: str, seconds: float) -> Outcome:
    payload = {
        "operation": leased.uuid,
        "kind": str(leased.kind),
        "node": leased.node,
        "attempt": leased.attempts,
        "error": error,
        "retry_in_seconds": seconds,
    }
    event = Event("instance", leased.instance_uuid, "operation attempt failed", payload, "warning")
    again = OperationChange(leased=leased, state=OperationState.PENDING, error=error, retry_seconds=seconds)
    write(shop, leased, Plan(changes=(again,), events=(event,)))
    return Outcome.RETRY


def end(
    shop: WorkerContext, leased: LeasedOperation, state: OperationState, why: str, *, of_instance: bool = False
) -> Outcome:
    """End the operation; `of_instance`: its instance keeps the reason, and one that could not be started is stopped."""
    payload = {"operation": leased.uuid, "kind": str(leased.kind), "node": leased.node, "error": why}
    level = "error" if state is OperationState.FAILED else "info"
    ended = OperationChange(leased=leased, state=state, error=why)
    told = InstanceChange(uuid=leased.instance_uuid, error=why, optional=True)
    if leased.kind is OperationKind.START:
        told = replace(told, states={InstanceState.RUNNING, InstanceState.STOPPED}, to_state=InstanceState.STOPPED)
    plan = Plan(
        changes=(told, ended) if of_instance else (ended,),
        events=(Event("instance", leased.instance_uuid, f"operation {state}", payload, level),),
    )
    write(shop, leased, plan)
    return Outcome.FAILED if state is OperationState.FAILED else Outcome.CANCELLED


def must(written: bool) -> None:  # noqa: FBT001 - the row count of a guarded write
    if not written:
        raise LeaseLost


def driver_of(shop: WorkerContext, leased: LeasedOperation) -> Hypervisor:
    return shop.hypervisor_of(leased.node or "")


def spec_of(shop: WorkerContext, leased: LeasedOperation, instance: InstanceView) -> DomainSpec:
    """What the domain is made from.

    Raises:
        HypervisorError: its image is not registered any more.
    """
    boot = images.by_id(shop.database, instance.image_id) if instance.image_id else None
    if instance.image_id and boot is None:
        raise HypervisorError(Fault.REFUSED, f"image {instance.image} was removed before the instance was made")
    held = gpus.held_by(shop.database, instance.uuid, leased.node_id) if instance.request.get("gpus") else {}
    return DomainSpec(
        uuid=instance.uuid,
        name=instance.name,
        cpus=instance.cpus,
        memory_mb=instance.memory_mb,
        disk_gb=instance.disk_gb,
        image=instance.image,
        gpus=instance.request.get("gpus", 0),
        gpu_profile=instance.request.get("gpu_profile", ""),
        gpu_uuids=tuple(held),
        gpu_addresses={uuid: unit.pci_address for uuid, unit in held.items() if unit.pci_address},
        namespace=instance.namespace,
        request={name: value for name, value in instance.request.items() if name not in NOT_KEPT_IN_DOMAIN},
        boot=boot,
        ssh_keys=tuple(instance.request.get("ssh_keys", ())),
        user_data=instance.request.get("user_data", ""),
        networks=tuple(instance.request.get("networks", ())),
        machine=instance.guest.get("machine", ""),
        cpu_model=shop.context.configuration().cpu_model,
    )


def teller(shop: WorkerContext, leased: LeasedOperation) -> Progress:
    """Write a long step's progress to the operation, at most once a second. One that makes progress is not stuck."""
    written_at = float("-inf")

    def tell(text: str) -> None:
        nonlocal written_at
        shop.progressed(leased.uuid)
        # The end is always told: it is what people see while the next step goes on.
        if not text.endswith(" 100 %") and shop.context.elapsed() - written_at < PROGRESS_SECONDS:
            return
        written_at = shop.context.elapsed()
        try:
            operations.progress(shop.database, leased, text, shop.heartbeat.seconds)
        except FleetError as error:
            _log.warning("operation.progress_unwritten", operation_id=leased.uuid, reason=error.detail)

    return tell
