"""Hypothetical fleets on which remedies are verified. Each function returns a changed copy."""

import copy
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from typing import Any, Final

from fleet.model.capacity.capacity import demand_at_admission, floored_product, to_milli
from fleet.model.capacity.resources import CELL_MEMORY, CORES, DIMENSIONS, LOCKED_MEMORY, Amounts, Limits
from fleet.model.capacity.supply import Holding, Need, Supply, only_shared
from fleet.model.hardware.gpu_inventory import GpuInventory
from fleet.model.hardware.gpu_report import PROFILE_UNITS_MAX, UNITS_MAX
from fleet.model.hardware.hardware import GROUPS_MAX
from fleet.model.nodes.features import Feature
from fleet.model.nodes.node import CapacityRow, NodeRecord, NodeState, Offer
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.labels import can_be_declared
from fleet.model.scheduling.rules import Operator, Resource, leaves, within_keys
from fleet.placement import locked_memory, stocks
from fleet.placement.cluster_view import ClusterView
from fleet.placement.columns import LEDGER_AT, SAMPLE_AT, LocalCharge
from fleet.placement.explain.explanation import shortfall
from fleet.placement.fleet_columns import FleetColumns, SampleColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stages.queue_state import WAITING_MAX

USUAL_THREADS_PER_CORE: Final = 2
UNIQUE_LABEL: Final = "a-new-node"  # placeholder for a label value that no other node has


def with_figures(frame: FleetColumns, at: int, **figures: int) -> FleetColumns:
    """Replace ledger and sample figures of one node."""
    ledger = frame.ledger.copy()
    sample = frame.sample.matrix.copy()
    for name, value in figures.items():
        column = ledger[LEDGER_AT[name]] if name in LEDGER_AT else sample[SAMPLE_AT[name]]
        column[at] = value
    measured = SampleColumns(sample, frame.config)
    return replace(frame, ledger=ledger, sample=measured)


def with_settings(frame: FleetColumns, **settings: Any) -> FleetColumns:
    sample = SampleColumns(frame.sample.matrix, replace(frame.config, **settings))
    return replace(frame, sample=sample)


def with_label(frame: FleetColumns, at: int, key: str, value: str) -> FleetColumns:
    node_index = frame.nodes
    changed = copy.copy(frame)
    attributes = replace(node_index.attributes[at], labels={**node_index.attributes[at].labels, key: value})
    changed.nodes = node_index.redeclared({at: (node_index.node_ids[at], attributes)})
    return changed


def with_arrival(
    frame: FleetColumns,
    source: int | None,
    at: int,
    size: Amounts,
    needs: Sequence[Need],
    *,
    sleepy: bool,
    held: Sequence[Holding] = (),
) -> FleetColumns:
    """Charge a node for an instance that moves there from `source`, or is new, as admission would.

    `held` is what the instance has so far, on `source` if there is one.
    """
    demand = to_milli(demand_at_admission(size.cpus, frame.config.scheduler_demand_per_vcpu))
    node_index = frame.nodes
    sleepy_mb = size.memory_mb if sleepy else 0
    storage = node_index.attributes[at].storage
    local_gb = 0 if storage else size.disk_gb
    frame = frame.after(LocalCharge(at, size.cpus, size.memory_mb, local_gb, size.instances, demand, sleepy_mb))
    if storage and (source is None or storage != node_index.attributes[source].storage):
        ledger = frame.ledger.copy()
        for name in ("used_disk_gb", "pending_disk_gb"):
            ledger[LEDGER_AT[name], node_index.coded("storage").equal(storage)] += size.disk_gb
        frame = replace(frame, ledger=ledger)
    kept = held if source is None else stocks.of_node(frame, at).reachable(held)
    frame, _ = stocks.taking(frame, at, needs, "planned", kept)
    return frame


def with_departure(frame: FleetColumns, at: int, size: Amounts, held: Sequence[Holding] = ()) -> FleetColumns:
    """Release the charge of an instance that has left. What it frees of measured memory and disk is not known."""
    figures = {f"used_{name}": frame.counter(f"used_{name}")[at] - amount for name, amount in size.as_dict().items()}
    if frame.nodes.attributes[at].storage:
        del figures["used_disk_gb"]
    for name, amount in (("cpu_total_instance_vcpus", size.cpus), ("memory_total_instance_actual", size.memory_mb)):
        running = frame.sample.column(name)[at]
        figures[name] = max(min(running, 0), running - amount)  # an unknown figure stays unknown
    return stocks.leaving(with_figures(frame, at, **figures), at, held, kept=only_shared(held))


def emptied_for(frame: FleetColumns, at: int, query: PlacementQuery) -> FleetColumns:
    """Remove just enough load from a node for the request, and free its GPUs and supplies."""
    lost_mb = int(stocks.lost_by(query, frame)[at])
    figures = {
        f"used_{name}": used[at] - shortfall(query, name, limit - used)[at]
        for name, limit, used in zip(DIMENSIONS, frame.limits, frame.used, strict=True)
    }
    figures["used_memory_mb"] -= lost_mb
    ceilings = {
        "cpu_total_instance_vcpus": frame.limits[0, at] - query.added("cpus", at),
        "memory_total_instance_actual": frame.limits[1, at] - query.added("memory_mb", at) - lost_mb,
        "queue_waiting": WAITING_MAX,
        "disk_busy_ms_per_second": frame.config.disk_busy_ms_max * 1000,  # the column is in thousandths
    }
    sample = frame.sample.column
    # UNKNOWN is below every ceiling, so an unknown figure stays unknown.
    figures |= {name: min(sample(name)[at], ceiling) for name, ceiling in ceilings.items()}
    memory = sample("memory_available") + shortfall(query, "memory_mb", frame.measured_memory)
    disk = sample("disk_free_gb") + shortfall(query, "disk_gb", frame.measured_disk)
    changed = with_figures(frame, at, **figures, memory_available=memory[at], disk_free_gb=disk[at])
    return stocks.with_stock(changed, at, stocks.of_node(frame, at).emptied()) if query.request.needs else changed


def with_total(frame: FleetColumns, at: int, name: str, total: int) -> FleetColumns:
    """Declare a count on a node."""
    supplies = {(supply.name, supply.part): supply for supply in frame.supplies.of_node(at)}
    before = supplies.get((name, ""))
    supplies[name, ""] = Supply(name, total, used=before.used if before else 0)
    return frame.with_supplies(frame.supplies.replace({at: tuple(supplies.values())}))


def new_node(request: PlacementRequest, frame: FleetColumns, spare: Amounts) -> NodeRecord | None:
    """Return an idle node with room for the request and `spare`; None if no such node could be registered."""
    ordinary = request.amounts(frame.config.instance_overhead_mb) + spare
    size = ordinary + request.exclusive
    needs = stocks.relevant(frame, request.resource_needs)
    devices = device_names(request, frame)
    limit_memory_mb = max(1, ordinary.memory_mb) + locked_memory.lost_at_most(frame, needs)
    gpus = request.gpu_request
    labels = dict(request.placement.labels)
    for rule in leaves(request.placement_rules):
        if rule.resource is Resource.METAL_SERVER and rule.operator is Operator.HAS:
            labels = {**rule.tags, **labels}
        elif rule.within is not None:
            labels.setdefault(rule.within, UNIQUE_LABEL)
    if not can_be_declared(labels) or gpus.count > (PROFILE_UNITS_MAX if gpus.profile else UNITS_MAX):
        return None
    if sum(request.custom_resources[name] for name in devices) > GROUPS_MAX:
        return None
    if gpus.profile and not request.external and frame.gpus.passing_through().any():
        return None  # another libvirt node would refuse the slice too
    profiles = {gpus.profile: gpus.count} if gpus.profile else {}
    image_gb = request.image_needs.size_gb if request.image_needs else 0  # a real node must fetch it
    return NodeRecord(
        name="",  # cannot collide with a registered node
        sample_at_us=frame.now_us,
        labels=labels,
        region=request.region,
        arch=request.needed_arch,
        backend="libvirt",
        sleepy_pool=frame.config.dedicated_sleepy_nodes and request.is_sleepy,
        metrics={
            **dict.fromkeys(("is_hypervisor", "blobs_share_instances_disk"), True),
            **dict.fromkeys(("cpu_threads", "cpu_schedulable", "cpu_max_per_instance"), size.cpus),
            **dict.fromkeys(("memory_max", "memory_available"), max(1, ordinary.memory_mb)),
            **dict.fromkeys(("disk_total_gb", "disk_free_gb"), size.disk_gb + image_gb),
            "blobs_free_gb": size.disk_gb + image_gb,
            **dict.fromkeys(("cpu_load_1", "cpu_total_instance_vcpus", "memory_total_instance_actual"), 0),
            **dict.fromkeys(("memory_reserved_mb", "disk_reservation_gb"), 0),
            **dict.fromkeys(("disk_busy_ms_per_second", "queue_waiting"), 0),
        },
        capacity=CapacityRow(Limits(max(1, ordinary.cpus), limit_memory_mb, size.disk_gb, 1), Amounts()),
        gpu=GpuInventory(count=0 if profiles else gpus.count, profiles=profiles, kind=gpus.kind),
        supplies=tuple(supply for need in needs for supply in _supplies_for(need, is_device=need.name in devices)),
        # If other nodes run real guests, so does the new one.
        offer=Offer(networks=tuple(request.networks), features=tuple(Feature)) if frame.nodes.offers else None,
    )


def as_machine(node: NodeRecord, frame: FleetColumns) -> NodeRecord:
    """Return a `new_node` as a real machine would be: overcommitted, with whole cores and all its memory on offer."""
    assert node.capacity
    config = frame.config
    exact = node.capacity.limits
    memory_mb = node.metrics["memory_max"]

    def overcommitted(limit: int | None, size: int | None, ratio: Decimal | None) -> int:
        return max(limit or 0, floored_product(size or 0, ratio or Decimal(1)))

    limits = replace(
        exact,
        cpus=overcommitted(exact.cpus, exact.cpus, config.cpu_overcommit_ratio),
        memory_mb=overcommitted(exact.memory_mb, memory_mb, config.ram_overcommit_ratio),
        disk_gb=overcommitted(exact.disk_gb, exact.disk_gb, config.disk_overcommit_ratio),
    )
    supplies = []
    for supply in node.supplies:
        if supply.name == CORES and not supply.whole:
            supplies += _supplies_for(Need(CORES, supply.total, unit_size=USUAL_THREADS_PER_CORE), is_device=False)
        elif supply.name in {CELL_MEMORY, LOCKED_MEMORY}:
            supplies.append(supply._replace(total=memory_mb - config.instance_overhead_mb))
        else:
            supplies.append(supply)
    return replace(node, capacity=replace(node.capacity, limits=limits), supplies=tuple(supplies))


def device_names(request: PlacementRequest, frame: FleetColumns) -> list[str]:
    """Return the custom resources that a new node would offer as devices, because another node does."""
    return [name for name in request.custom_resources if frame.supplies.passing_through(name).any()]


def _supplies_for(need: Need, *, is_device: bool) -> list[Supply]:
    if is_device:
        return [Supply(need.name, total=1, part=f"new@{number}", whole=True) for number in range(need.amount)]
    if not need.unit_size:
        return [Supply(need.name, total=need.amount, whole=need.only_units)]
    firsts = range(0, need.amount, need.unit_size)
    return [Supply(need.name, total=need.unit_size, part=str(first), whole=True) for first in firsts]


def with_copies(frame: FleetColumns, node: NodeRecord, count: int) -> FleetColumns:
    """Add copies of a `new_node`, without a limit on their number of instances."""
    assert node.capacity
    row = replace(node.capacity, limits=replace(node.capacity.limits, instances=None))
    view = ClusterView(frame)
    view.update_records([replace(node, name=f"new node {number}", capacity=row) for number in range(count)])
    return view.frame


def only(node: NodeRecord, frame: FleetColumns, request: PlacementRequest) -> FleetColumns:
    """Return a fleet in which only `node` is schedulable. Nodes in its topologies stay, with their instances."""
    keys = [key for key in within_keys(request.placement_rules) if node.labels.get(key, UNIQUE_LABEL) != UNIQUE_LABEL]
    peers = {int(at) for key in keys for at in frame.nodes.labelled(key).equal(node.labels[key]).nonzero()[0]}
    names = frame.nodes.names
    attributes = frame.nodes.attributes
    others = [NodeRecord(name=names[at], state=NodeState.MISSING, labels=attributes[at].labels) for at in sorted(peers)]
    instances = frame.instances.values() if peers else filter(None, [frame.instances.get(request.instance or "")])
    config = replace(frame.config, survive="none")  # a single node never has a failure reserve
    return ClusterView.from_records([node, *others], config, frame.now_us, instances).frame
