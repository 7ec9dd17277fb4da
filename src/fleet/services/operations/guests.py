"""What a worker reads and reports without an operation: its abilities, and the state of its guests."""

from dataclasses import asdict, dataclass, replace
from typing import Final

from fleet.config import ConfigError
from fleet.hypervisor.contract import Abilities, GuestInfo
from fleet.ledger.apply import apply
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model.domain import DomainRecord, StopCause
from fleet.model.guest import Guest
from fleet.model.input_errors import invalid
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.machine_config import MACHINE_KEYS
from fleet.model.operation import AFTER_RESTART
from fleet.services.base.calls import NodeScope, node_call
from fleet.services.operations import power, sleep
from fleet.services.operations.held_operation import Id, facts_of, record_of
from fleet.services.operations.submit import submit

START_ATTEMPTS_MAX: Final = 9  # after a host reboot; with backoff they take three minutes
ABILITIES_CHARACTERS_MAX: Final = 32_768  # every snapshot of the fleet contains them
STOPPED: Final = {
    StopCause.GUEST: "guest powered itself off",
    StopCause.FORCED: "guest was stopped on its node",
    StopCause.CRASHED: "guest crashed",
}


@dataclass(frozen=True, slots=True)
class WantedRecord:
    node: str
    record: DomainRecord


def on_node(scope: NodeScope, node_id: int, uuid: str) -> InstanceView | None:
    scope.require(node_id)
    instance = instances.get(scope.db, uuid)
    return instance if instance and instance.node_id == node_id and not instance.external else None


@node_call("worker.report")
def report_worker(scope: NodeScope, node: str, abilities: Abilities) -> bool:
    """False: the node is not registered."""
    scope.require(node)
    if scope.node and len(repr(abilities)) > ABILITIES_CHARACTERS_MAX:
        raise invalid("abilities", f"must have at most {ABILITIES_CHARACTERS_MAX} characters")
    if scope.node and abilities.landing:
        try:  # other nodes open this URI, and some of libvirt's transports run a command
            MACHINE_KEYS["NODE_MIGRATION_URI"].parse(abilities.landing.uri or "-")
        except ConfigError:
            raise invalid("abilities.landing.uri", "is not a valid NODE_MIGRATION_URI") from None
    return node_registry.report_worker(scope.db, node, asdict(abilities))


@node_call("guests.list")
def listing(scope: NodeScope, node: str) -> list[Guest]:
    scope.require(node)
    return instances.guests(scope.db, node)


@node_call("guests.record")
def record(scope: NodeScope, uuid: Id) -> WantedRecord | None:
    """Return what the instance's domain should keep. None: it is no guest of the caller, or is being moved."""
    instance = instances.get(scope.db, uuid)
    if instance is None or instance.node is None or not scope.allows(instance.node_id):
        return None
    if instance.external or instance.state not in power.POWERED or migration.reservation(scope.db, uuid):
        return None
    return WantedRecord(instance.node, record_of(instance))


@node_call("guests.facts")
def report_facts(scope: NodeScope, node_id: int, uuid: Id, guest: GuestInfo) -> None:
    scope.require(node_id)
    apply(scope.db, [Plan(changes=(InstanceChange(uuid=uuid, on_node=node_id, guest=facts_of(guest)),))])


@node_call("guests.state")
def report_state(
    scope: NodeScope, node_id: int, uuid: Id, as_of_us: int, *, running: bool, cause: StopCause | None
) -> None:
    """Record that a domain runs or is shut off, unless an unfinished operation will write its own result."""
    instance = on_node(scope, node_id, uuid)
    if instance is None or instance.updated_at_us != as_of_us or instance.state not in power.POWERED:
        return
    change = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=as_of_us)
    where = {"node": instance.node}
    start = None
    if running and instance.state is InstanceState.STOPPED:
        change = replace(change, to_state=InstanceState.RUNNING)
        event = Event("instance", uuid, "guest was started on its node", where)
    elif not running and instance.sleeping != (cause == StopCause.SAVED):
        change = replace(change, to_state=InstanceState.STOPPED, sleeping=not instance.sleeping)
        event = Event("instance", uuid, STOPPED[StopCause.FORCED] if instance.sleeping else sleep.ASLEEP, where)
    elif running or instance.state is InstanceState.STOPPED or cause is None:
        return
    elif cause == StopCause.HOST:
        start = NewOperation(
            uuid=scope.ctx.new_uuid(),
            kind=OperationKind.START,
            instance_uuid=uuid,
            namespace=instance.namespace,
            node_id=node_id,
            step=AFTER_RESTART,
            attempts_max=START_ATTEMPTS_MAX,
        )
        payload = {"operation": start.uuid, "force": False, "cause": "its node was restarted"}
        event = Event("instance", uuid, "instance start requested", payload)
    else:
        error = STOPPED[cause] if cause == StopCause.CRASHED else None
        change = replace(change, to_state=InstanceState.STOPPED, error=error)
        event = Event("instance", uuid, STOPPED[cause], where, "error" if error else "info")
    if not operations.unfinished(scope.db, uuid):
        submit(scope.ctx, Plan(changes=(change,), operation=start, events=(event,)))
