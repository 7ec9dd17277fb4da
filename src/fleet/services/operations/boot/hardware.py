"""The cores, pages, devices and GPUs that a guest starts with. The node's side is `agent/boot/hardware.py`.

For a domain without a process, the charge is the truth. A move or a resize can end before its node has rewritten the
definition, so every start begins by giving the domain what its charge holds.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.nodes import node_registry, supplies
from fleet.ledger.plan import Guards, Plan, ReplaceHardware
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.capacity.admission import Admitted, Charge, Refused
from fleet.model.capacity.resources import CORES, noun_of
from fleet.model.capacity.supply import Holding, Supply, held_of, needs_keeping, resource_of
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.errors import OperationLeaseLost
from fleet.model.hardware.hardware import Assignment, is_device, is_lost, is_replaceable, unit_size_of
from fleet.model.lifecycle import OperationKind, Origin
from fleet.model.request import PlacementRequest
from fleet.model.storage.disk_change import DISK_KINDS
from fleet.model.storage.storage_pools import pool_of
from fleet.services.operations.boot import second_copies
from fleet.services.operations.engine.definition import definition_of
from fleet.services.operations.engine.held_operation import HeldOperation, Text, operation_call


@dataclass(frozen=True, slots=True)
class BootSpec:
    spec: DomainSpec  # for `Hypervisor.assign`
    problem: str | None = None  # why the guest must not boot with it
    is_replaceable: bool = False  # other cores or pages would solve the problem


def boot_spec_of(operation: HeldOperation, instance: InstanceView) -> BootSpec | None:
    """Return what the instance holds on the operation's node. None: its domain stays as it is."""
    node_id = operation.leased.node_id
    charge = charges.on_node(operation.db, instance.uuid, node_id)
    if charge is None or instance.origin is Origin.ADOPTED:
        return None
    if charge.gpus.count < instance.request.get("gpus", 0) and not Assignment.of(charge.holdings):
        return None  # it was found with cards that the ledger does not know
    size = instance.size if instance.has_cores_or_pages else instance.sizes.current
    without_image = replace(instance, image_id=None)
    spec = definition_of(operation, without_image, user_data="", ssh_keys=(), **size._asdict()).require()
    objection = second_copies.objection_to_boot(operation.db, instance)
    if objection is not None:
        return BootSpec(spec, objection.reason if objection.is_final else f"its boot {objection.reason}")
    offered = supplies.of_nodes(operation.db, [node_id]).get(node_id, ()) if charge.holdings else ()
    for holding in sorted(charge.holdings, key=is_replaceable):
        if problem := _problem_of(holding, offered):
            return BootSpec(spec, problem, is_replaceable(holding))
    return BootSpec(spec)


def _problem_of(holding: Holding, offered: Sequence[Supply]) -> str | None:
    """A domain that is found on a node is charged without a guard, so its hardware may be taken or unchosen."""
    noun = noun_of(resource_of(holding.name))
    alike = [supply for supply in offered if supply.name == holding.name]
    if not holding.part:
        if is_replaceable(holding):
            return f"the instance has not got its {noun} on this node"
        if any(is_device(supply) and supply.total for supply in alike):
            return f"the instance has no device for its {noun} on this node; resize that resource to 0 and back"
    elif holding.name == CORES or is_device(holding):
        used = sum(supply.used for supply in alike if supply.part == holding.part)
        if used > unit_size_of(holding.part):
            return f"another instance holds {noun} {holding.part} too"
    return None


@operation_call(
    "hardware.choose_anew",
    OperationKind.START,
    OperationKind.STOP,
    OperationKind.REBOOT,
    OperationKind.RESIZE,
    OperationKind.MIGRATE,
    OperationKind.RESCUE,
    OperationKind.CHANGE_DISC,
    *DISK_KINDS,
)
def choose_anew(operation: HeldOperation, error: Text, failed_seconds_ago: float) -> BootSpec | None:
    """Replace the cores and pages of a domain without a process. None: ask again, a newer sample may help."""
    operation.require_charge()
    instance = operation.instance()
    node = node_registry.get(operation.db, operation.leased.node or "")
    charge = charges.on_node(operation.db, operation.instance_uuid, operation.leased.node_id)
    if instance is None or node is None or charge is None:
        raise OperationLeaseLost
    replaceable = [holding for holding in charge.holdings if is_replaceable(holding)]
    has_new_sample = node.sample_age_seconds is not None and node.sample_age_seconds < failed_seconds_ago
    if not any(is_lost(supply) and held_of(supply, replaceable) for supply in node.supplies):
        return boot_spec_of(operation, instance) if has_new_sample else None

    (outcome,) = apply(operation.db, [_replacing(operation, instance, charge, error)])
    boot_spec = boot_spec_of(operation, instance)
    if isinstance(outcome, Admitted):
        return boot_spec
    if boot_spec is None or not isinstance(outcome, Refused) or (outcome.ineligible and not has_new_sample):
        return None
    remedy = "discard its saved memory" if instance.sleeping else "migrate or resize the instance"
    return BootSpec(boot_spec.spec, f"{error}; its node has no replacement, so repair the host, or {remedy}")


def _replacing(operation: HeldOperation, instance: InstanceView, charge: Charge, error: str) -> Plan:
    body = {**instance.request, **instance.size._asdict()}
    if instance.sleeping:
        body["threads_per_core"] = Assignment.of(charge.holdings).threads_per_core
    needs = [need for need in PlacementRequest.model_validate(body).resource_needs if pool_of(need.name) is None]
    # The request lacks the temporary disk of a rescue, and the second copy of a disk that is being moved.
    in_pools = [holding for holding in charge.holdings if pool_of(holding.name) is not None]
    replacement = ReplaceHardware(
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=charge.node_id,
        amounts=charge.amounts,
        resources=(*needs, *needs_keeping(in_pools)),
    )
    return Plan(
        charge=replacement,
        guards=Guards(sample_age_max_seconds=operation.ctx.configuration().node_metrics_max_age_seconds, wait=True),
        changes=(InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us),),
        events=(operation.event("cores and pages chosen anew", "warning", error=error),),
    )
