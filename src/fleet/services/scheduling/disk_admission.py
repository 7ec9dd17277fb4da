"""Admitting more disk for an instance. To placement this is a resize that may not leave its node."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.capacity import disk_charges
from fleet.ledger.nodes import abilities
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records.instances import InstanceView
from fleet.model.capacity.admission import PAYER_STAGES, Stage
from fleet.model.capacity.resources import Amounts
from fleet.model.data_disks import as_stored
from fleet.model.disks import DEFAULT_POOL, Disk, gb_by_pool, with_root
from fleet.model.request import PlacementRequest, Reason, parse_placement_request
from fleet.model.storage import closed_pools
from fleet.model.storage.disk_identity import DiskIds
from fleet.placement import stocks
from fleet.placement.explain.edits import updated
from fleet.placement.explain.explanation import of_own_node, reasons_of_one_node
from fleet.placement.explain.rehearsal import Verdict, rehearse
from fleet.placement.moves.receivers import Way, can_receive
from fleet.services.base.context import Context
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.advice import scenario_now
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import ChargedInstance, Chosen

NODES_NAMED_MAX: Final = 5
_GUARDS_OF_FLEET: Final = PAYER_STAGES | {Stage.RESERVE}


def admit_disks(
    ctx: Context,
    instance: InstanceView,
    data_disks: Sequence[Disk],
    unconfirmed: Collection[str],
    rest: Plan,
    *,
    ids: DiskIds | None = None,
    names_nodes: bool = False,
) -> Chosen | Refusal | Outdated:
    """Give the instance these data disks, which are more or larger than its present ones, and write `rest` with them.

    `names_nodes`: the caller may learn which other nodes have room.
    """
    charging = disk_charges.plan_for(ctx.database, instance, data_disks, unconfirmed, ids)
    plan = replace(rest, charge=charging.charge, changes=(*charging.changes, *rest.changes))
    disks = with_root(instance.disk_gb, data_disks, instance.pool)
    return admit_plan(ctx, instance, disks, plan, names_nodes=names_nodes)


def admit_plan(
    ctx: Context, instance: InstanceView, disks: Sequence[Disk], plan: Plan, *, names_nodes: bool
) -> Chosen | Refusal | Outdated:
    """Placement judges the instance with all these disks, and the guards judge the plan's charge."""
    current = reschedule.subject(ctx, instance.uuid)
    if current.instance.updated_at_us != instance.updated_at_us:
        return Outdated("instance")
    request, added = growth_request(ctx, current, disks)

    def make_plan(on: Candidate) -> Plan:
        guards = replace(on.guards, rules=None)  # rules apply only to a new node
        return replace(plan, guards=guards, decision=on.decision)

    chosen = reschedule.place_again(ctx, current, request, current.charge.amounts + added, make_plan)
    if isinstance(chosen, Refusal):
        return disk_refusal(ctx, current, request, chosen, names_nodes=names_nodes)
    if isinstance(chosen, Chosen) and chosen.decision_id is None:  # another request has just added as much
        return Outdated("instance")
    return chosen


def growth_request(ctx: Context, current: ChargedInstance, disks: Sequence[Disk]) -> tuple[PlacementRequest, Amounts]:
    """Return the placement request, and what it adds to the amounts of the charge.

    Raises Forbidden if a disk would enter a closed pool. One that is there already may grow.
    """
    present_pools = {disk.name: disk.pool for disk in current.instance.disks}
    entering = [disk for disk in disks if present_pools.get(disk.name) != disk.pool]
    closed_pools.require_open(ctx.configuration(), current.instance.namespace, entering)
    body = reschedule.request_body(ctx, current, Reason.RESIZE, current.charge.size)
    body["cpu_features"] = reschedule.scarce_cpu_features(ctx, current.instance)
    root, *data_disks = disks
    body["pool"] = root.pool
    body["disk_gb"] += root.size_gb - current.instance.disk_gb
    body["data_disks"] = as_stored(data_disks)
    body["destinations"] = [current.node]
    added = Amounts(disk_gb=gb_by_pool(disks)[DEFAULT_POOL] - gb_by_pool(current.instance.disks)[DEFAULT_POOL])
    return parse_placement_request(body), added


def disk_refusal(
    ctx: Context, current: ChargedInstance, request: PlacementRequest, refusal: Refusal, *, names_nodes: bool
) -> Refusal:
    """Reword the refusal of a resize, whose counts assume that any node would do."""
    counts = of_own_node(refusal.counts)
    refusal = replace(refusal, counts=counts)
    if counts and refusal.stage not in {"capacity_guard", "failure_reserve"}:
        added = gb_by_pool(request.disks) - gb_by_pool(current.instance.disks)
        amounts = " and ".join(f"{size_gb} GiB more in pool {pool}" for pool, size_gb in added.items())
        why = reasons_of_one_node(counts, refusal.short_resources)
        refusal = replace(refusal, detail=f"the instance's node {current.node} cannot give it {amounts}: {why}")
    return _with_nodes_with_room(ctx, current, request, refusal) if names_nodes else refusal


def _with_nodes_with_room(
    ctx: Context, current: ChargedInstance, request: PlacementRequest, refusal: Refusal
) -> Refusal:
    """Name the best nodes that could take the whole instance with its new disks, unless no other node can help."""
    is_of_fleet = refusal.stage == "failure_reserve" or refusal.extra.get("failing_stage") in _GUARDS_OF_FLEET
    if is_of_fleet or refusal.code == "placement_busy":
        return refusal
    names = _nodes_with_room(ctx, current, request)
    advice = "no other node can take the instance with these disks"
    if names:
        advice = f"there is room on {', '.join(names)}, so the admin can migrate the instance there first"
    return replace(refusal, detail=f"{refusal.detail}; {advice}", extra={**refusal.extra, "nodes_with_room": names})


def _nodes_with_room(ctx: Context, current: ChargedInstance, request: PlacementRequest) -> list[str]:
    """Return nodes that admit both the migration and the disks."""
    instance = current.instance
    if request.device_names or (request.gpus and not instance.is_off):  # data would stay behind, or it cannot move
        return []
    nodes = {node.name: node for node in abilities.listing(ctx.database)}
    home = nodes.pop(current.node, None)
    receivers = [name for name, node in nodes.items() if home and can_receive(home, node, Way.MIGRATE)]
    migration = scenario_now(ctx, reschedule.leaving_request(ctx, current, Reason.MIGRATE, destinations=receivers))
    frame = migration.frame
    if stocks.offline(frame, migration.request.resource_needs)[frame.nodes.index[current.node]]:
        return []

    def with_disks(destinations: Sequence[str]) -> Verdict:
        elsewhere = updated(request, {"destinations": list(destinations), "placement.node": None})
        return rehearse(replace(migration, request=elsewhere))

    best = with_disks(rehearse(migration).decision.ranked).decision.ranked[:NODES_NAMED_MAX]
    return [name for name in best if with_disks([name]).is_admitted]
