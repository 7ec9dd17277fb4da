"""Charging the cores, pages and devices that a domain is found with. No guard applies, because it has them already."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from fleet.ledger.plan import Plan, ResizeCharge
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.capacity.admission import Charge
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Need
from fleet.model.domains.domain import Domain, DomainState, StopCause
from fleet.model.errors import Conflict
from fleet.model.hardware.hardware import Assignment
from fleet.model.request import PlacementRequest
from fleet.services.inventory.offer_limits import assignment_problem


def is_in_use(domain: Domain) -> bool:
    """Whether the guest has booted on its domain's hardware. Otherwise it takes that of its charge when it starts."""
    return domain.state is not DomainState.SHUT_OFF or domain.stopped_by == StopCause.SAVED


def bound_needs(request: PlacementRequest, domain: Domain) -> tuple[Need, ...]:
    """Restrict the request's needs to the hardware that a node reports for the domain."""
    if problem := assignment_problem(domain.hardware):
        raise Conflict(f"domain {domain.uuid} has impossible hardware: {problem}; correct its definition")
    return domain.hardware.bind(request.resource_needs, domain.pci_addresses)


def with_hardware(request: Mapping[str, Any], hardware: Assignment) -> dict[str, Any]:
    """Make a request ask for exactly this hardware. Without any it stays, because a stopped guest moves so."""
    if not hardware:
        return dict(request)
    resources = dict(request.get("custom_resources") or {})
    for name in hardware.device_names:
        sizes = [len(group.devices) for group in hardware.groups if group.name == name]
        rounds_up_to_them = sum(sizes) - max(sizes) < resources.get(name, 0) <= sum(sizes)
        if not rounds_up_to_them:
            resources[name] = sum(sizes)
    options = {"dedicated": bool(hardware.cores), "huge_pages_mb": hardware.page_size_mb}
    return {**request, **options, "custom_resources": resources}


def following(instance: InstanceView, charge: Charge, domain: Domain) -> Plan:
    """Return the plan that gives a charge the hardware of its domain, and the size that goes with it."""
    size = instance.size
    change = InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us)
    if instance.has_cores_or_pages or domain.hardware.cell is not None:
        size = size._replace(cpus=domain.vcpus, memory_mb=domain.memory_mb)
        change = replace(change, size=Amounts(*size), next_size={})
    absent = set(Assignment.of(charge.holdings).device_names) - set(domain.hardware.device_names)
    resources = {name: amount for name, amount in instance.custom_resources.items() if name not in absent}
    body = {**instance.request, **size._asdict(), "custom_resources": resources}
    request = PlacementRequest.model_validate(with_hardware(body, domain.hardware))
    resize = ResizeCharge(
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=charge.node_id,
        amounts=request.amounts(overhead_mb=charge.size.memory_mb - instance.memory_mb),
        resources=bound_needs(request, domain),
        sets_resources=True,
    )
    return Plan(charge=resize, changes=(change,))
