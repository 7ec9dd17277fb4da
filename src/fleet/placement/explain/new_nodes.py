"""The remedy to register a node: how large it must be, and what it must have."""

from dataclasses import replace
from typing import Final

from fleet.model.base.arch import ARM64
from fleet.model.capacity.admission import Stage
from fleet.model.capacity.capacity import floored_product
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, Amounts, amount_text
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.domains import machine_types
from fleet.model.nodes.node import NodeRecord
from fleet.model.request import PlacementRequest, Reason
from fleet.model.storage import storage_pools
from fleet.placement.explain import payer_edits, what_if
from fleet.placement.explain.edits import AMOUNTS, Edit, updated
from fleet.placement.explain.explanation import counted
from fleet.placement.explain.rehearsal import Scenario, rehearse
from fleet.placement.explain.shortage import page_size_text
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import failure_reserve
from fleet.placement.stages.image import required_cpu_model

SIZES_TRIED_MAX: Final = 4


def register_nodes(scenario: Scenario, *, goes_there: bool) -> list[Edit]:
    """Return the new nodes that admit the request, and a larger claim if it needs that too; or nothing.

    Unless the instance `goes_there`, they only add to the cluster's total and to the failure reserve.
    """
    request = scenario.request
    frame = scenario.frame
    # If the other nodes could not replace the new one, the failure reserve needs a second.
    for count in (1, 2) if frame.config.survive == "node" else (1,):
        spare = Amounts()
        for _ in range(SIZES_TRIED_MAX):
            node = what_if.new_node(request, frame, spare)
            if node is None:
                return []
            further, lacking = _try(_with_nodes(scenario, node, count, goes_there=goes_there))
            if further is not None and frame.config.survive == "node":
                # With a little more room, the node may be the only refuge of an instance that has none today.
                roomier = _with_nodes(scenario, what_if.as_machine(node, frame), count, goes_there=goes_there)
                if not rehearse(roomier.after(further)).is_admitted:
                    break
            if further is not None:
                return [registration(request, frame, node, spare, count), *further]
            if not _can_supply(request, lacking):
                break
            spare += Amounts(**lacking)
    return []


def _can_supply(request: PlacementRequest, lacking: dict[str, int]) -> bool:
    """Whether a larger node helps. More cores or pages would add nothing to the cluster."""
    return bool(lacking) and not any(getattr(request.exclusive, name) for name in lacking)


def _with_nodes(scenario: Scenario, node: NodeRecord, count: int, *, goes_there: bool) -> Scenario:
    request = scenario.request
    frame = scenario.frame
    assert node.capacity
    added = {name: count * getattr(node.capacity.limits, name) for name in CLUSTER_DIMENSIONS}
    if frame.config.survive == "node":
        frame = what_if.with_copies(frame, node, count)
        if goes_there and request.destinations is not None:
            request = updated(request, {"destinations": [*request.destinations, *frame.nodes.names[-count:]]})
    elif goes_there:
        frame = what_if.only(node, frame, request)  # much cheaper in a large fleet
        request = updated(request, {"destinations": None})
    payer = scenario.payer.with_total(added) if scenario.payer else None
    return replace(scenario, request=request, frame=frame, payer=payer)


def _try(scenario: Scenario) -> tuple[list[Edit] | None, dict[str, int]]:
    """Return the further edits that admit the request, or else None and what the cluster still lacks."""
    further = []
    verdict = rehearse(scenario)
    if verdict.denial and verdict.denial.stage is Stage.QUOTA:
        further.append(payer_edits.larger_quota(verdict.denial))
        verdict = rehearse(scenario.after(further))
    if verdict.denial and verdict.denial.stage is Stage.CLAIM:
        claim, lacking = payer_edits.larger_claim(scenario, verdict.at)
        if lacking:
            assert scenario.payer is not None
            others = payer_edits.smaller_claims(scenario.payer, lacking)
            if others is None or _can_supply(scenario.request, lacking):
                return None, lacking
            further.append(others)
        further.append(claim)
        verdict = rehearse(scenario.after(further))
    if verdict.is_admitted:
        return further, {}
    if verdict.denial:
        return None, verdict.denial.lacking
    return None, failure_reserve.shortfalls(PlacementQuery.of(scenario.request, scenario.frame), scenario.frame)


def _rounding_mb(node: NodeRecord, frame: FleetColumns) -> int:
    """Return what a real node needs in addition: its limit is rounded down, and its lost overcommit up."""
    assert node.capacity
    ratio = frame.config.ram_overcommit_ratio
    if ratio <= 1:
        return 0
    real_limit_mb = floored_product(node.metrics["memory_max"], ratio)
    return max(0, (node.capacity.limits.memory_mb or 0) - real_limit_mb)


def registration(request: PlacementRequest, frame: FleetColumns, node: NodeRecord, spare: Amounts, count: int) -> Edit:
    unique = sorted(key for key, value in node.labels.items() if value == what_if.UNIQUE_LABEL)
    pools_gb = gb_by_pool(request.disks)
    size = Amounts(request.cpus, request.memory_mb, pools_gb.pop(DEFAULT_POOL, 0)) + spare
    size += Amounts(memory_mb=_rounding_mb(node, frame))
    sizes = {name: getattr(size, name) for name in CLUSTER_DIMENSIONS}
    machine = request.machine
    if request.reason is Reason.CREATE and not request.external:
        machine = machine_types.named_for_arch(frame.config.machine_type, node.arch) or machine
    optional = request.model_dump(
        include={"gpus", "gpu_kind", "gpu_profile", "region", "dedicated", "huge_pages_mb"}
    ) | {
        "labels": {key: value for key, value in sorted(node.labels.items()) if key not in unique},
        "own_labels": unique,
        "arch": node.arch,
        "networks": list(node.offer.networks) if node.offer else [],
        "machine": machine if node.offer else "",
        "cpu_model": required_cpu_model(frame) if node.offer and node.arch != ARM64 else None,
        "sleepy_pool": node.sleepy_pool,
        "custom_resources": request.custom_resources,
        "storage_pools": dict(pools_gb),
    }
    shape = sizes | {name: value for name, value in optional.items() if value}
    text = ", ".join(amount_text(shape[name], name, request.gpu_profile) for name in AMOUNTS if shape.get(name))
    if request.gpus and (kind := f"{request.gpu_kind} {request.gpu_profile}".strip()):
        text += f" ({kind})"
    needs = ["these vCPUs in one cell of NODE_DEDICATED_CPUS"] if request.dedicated else []
    if request.threads_per_core:
        needs.append(f"{counted(request.threads_per_core, 'thread')} for each core")
    if request.huge_pages_mb:
        cell = "that cell" if request.dedicated else "one cell"
        needs.append(f"this memory in {page_size_text(request.huge_pages_mb)} pages of {cell}")
    elif request.dedicated:
        cell_mb = size.memory_mb + frame.config.instance_overhead_mb
        needs.append(f"{cell_mb} MiB in that cell beyond its share of NODE_RAM_RESERVATION_GB")
    local = what_if.device_names(request, frame) if request.dedicated else ()
    for name, amount in request.custom_resources.items():
        needs.append(amount_text(amount, name) + (" in that cell" if name in local else ""))
    needs += [amount_text(need.amount, need.name) for need in storage_pools.needs_of(request.disks)]
    needs += [f"{name} {shape[name]}" for name in ("region", "arch") if name in shape]
    needs += [f"the machine type {shape['machine']}"] if "machine" in shape else []
    needs += [f"the CPU model {shape['cpu_model']}"] if "cpu_model" in shape else []
    needs += [f"the network {name}" for name in optional["networks"]]
    needs += [f"label {key}={value}" for key, value in optional["labels"].items()]
    needs += [f"a {key} of its own" for key in unique]
    needs += ["the sleepy pool"] if node.sleepy_pool else []
    text += f", with {', '.join(needs)}" if needs else ""
    nodes = {1: "a node", 2: "two nodes, each"}.get(count, f"{count} nodes, each")
    return Edit(f"register {nodes} with room for at least {text}", [{"action": "register", "shape": shape}] * count)
