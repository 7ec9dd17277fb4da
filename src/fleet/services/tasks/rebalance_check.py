"""Reads what one move of a rebalance depends on, just before it starts. Only `SURVIVE=node` needs all guests."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

import numpy as np

from fleet.ledger.records.instance_queries import watches
from fleet.ledger.records.instance_queries.watches import PlacedInstance
from fleet.ledger.records.task_state import rebalancing, tasks
from fleet.model.access.actor import TIMER
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.neighbour_rules import NeighbourRules
from fleet.model.tasks.task import Move, Task, TaskKind
from fleet.model.tasks.task_params import PlannedMoveDetails, RebalanceDetails
from fleet.placement.fleet_columns import NodeIndex
from fleet.placement.instances import InstanceRecord
from fleet.placement.moves import recheck
from fleet.placement.moves.layout import Layout, PlannedMove, Resident
from fleet.placement.moves.relief import Obstacle
from fleet.services.base.context import Context
from fleet.services.scheduling import survival_proof
from fleet.services.tasks import relief
from fleet.services.tasks.planned_moves import PlacedInstances, readings

_NO_REQUEST: Final = PlacementRequest(cpus=1, memory_mb=1)  # a neighbour's record has its tags and rules


@dataclass(frozen=True, slots=True)
class Objection:
    why: str
    may_pass: bool = False  # when the moves under way have ended
    awaits_figures: bool = False  # the move cannot be judged yet


def objection(ctx: Context, task: Task, move: Move, under_way: Iterable[Move]) -> Objection | None:
    """Return why the move should not start, or None."""
    if task.by == TIMER and _yields_to_maintenance(ctx, task):
        return Objection("a maintenance has begun")
    owner_uuid = PlannedMoveDetails.of(move.details).repairs
    uuids = {move.instance_uuid, owner_uuid or move.instance_uuid, *(other.instance_uuid for other in under_way)}
    frame = ctx.views.peek().frame
    ends = [move.source, move.destination or ""]
    measured = readings(ctx, frame, ends)
    if any(reading.guests for reading in measured.values()):
        uuids |= rebalancing.charged_on(ctx.database, ends)
    placed = PlacedInstances(ctx, frame, only=uuids)
    positions = {resident.record.uuid: at for at, resident in enumerate(placed.layout.residents)}
    instance = positions.get(move.instance_uuid)
    to = frame.nodes.index.get(move.destination or "")
    if instance is None:
        return Objection("the instance was deleted")
    mover = placed.layout.residents[instance]
    if mover.record.node != move.source:
        return Objection(f"the instance is no longer on node {move.source}")
    if move.instance_uuid in placed.staying:
        return Objection(f"the instance must stay now: {placed.staying[move.instance_uuid]}")
    if to is None:
        return Objection(f"node {move.destination} was removed")
    if owner_uuid and owner_uuid not in positions:
        return Objection("the instance with the broken constraint was deleted")

    around = _surroundings(ctx, frame.nodes, mover, (placed.layout.origin[instance], to))
    residents = [*placed.layout.residents, *(other for other in around if other.record.uuid not in positions)]
    layout = Layout(frame, residents, placed.groups)
    if owner_uuid:
        why = recheck.why_no_repair(layout, instance, positions[owner_uuid])
    elif task.is_relief:
        planner = relief.planner(ctx, Layout(frame, residents, placed.groups), measured)  # it changes its layout
        obstacle = planner.relieve(layout.origin[instance], np.array([instance]), np.array([to]))
        if obstacle is Obstacle.SETTLING:
            return Objection(obstacle.value, awaits_figures=True)
        why = None if obstacle is None else recheck.why_no_relief(obstacle)
    else:
        why = recheck.why_needless(layout, instance, to, RebalanceDetails.of(task.details).min_gain)
        why = why or recheck.why_pressing(layout, instance, to, measured)
    if why:
        return Objection(why)
    # A migrating neighbour may end on either node. It counts on both for those who avoid it, and on neither for those
    # who need it: otherwise two instances could leave at once, each because the other is still there.
    settled = [other for other in residents if other is not mover and other.record.incoming_node is None]
    without_migrating = Layout(frame, [mover, *settled], placed.groups)
    for view, at in ((layout, instance), (without_migrating, 0)):
        if why := recheck.why_harmful(view, at, to, is_repair=bool(owner_uuid)):
            return Objection(why, may_pass=True)
    is_for_balance = not owner_uuid and not task.is_relief  # a relief's planner has made the proof
    return _reserve_objection(ctx, layout.planned(instance, to, move.why)) if is_for_balance else None


def _reserve_objection(ctx: Context, move: PlannedMove) -> Objection | None:
    if ctx.configuration().survive == "node" and survival_proof.may_strand(ctx, [move], ctx.elapsed()):
        return Objection("the move is not proven to keep the failure reserve (SURVIVE=node)", may_pass=True)
    return None


def _yields_to_maintenance(ctx: Context, task: Task) -> bool:
    """A relief yields only to the moves of a wave, which count on the room of their plan."""
    if not task.is_relief:
        return rebalancing.is_paused(ctx.database)
    return any(drain.is_in_wave and not drain.only_waits for drain in tasks.all_running(ctx.database, TaskKind.DRAIN))


def _surroundings(ctx: Context, nodes: NodeIndex, mover: Resident, ends: Collection[int]) -> list[Resident]:
    """Return the instances that the mover sees from both nodes, those that see it there, and all that these see."""
    namespace = mover.record.namespace
    tags = mover.record.tags
    withins = watches.withins(ctx.database, namespace, tags) if tags else set()
    withins |= _withins(NeighbourRules.of(mover.request))
    if not withins and not mover.request.affinity_spec:
        return []
    near = _areas(nodes, ends, withins)
    found = watches.on_nodes(ctx.database, namespace, near)
    further: set[int] = set()
    for other in found:
        if other.rules and any(search.matches(tags) for search in other.rules.searches):
            places = [nodes.by_id[node_id] for node_id in (other.node_id, other.incoming_id) if node_id in nodes.by_id]
            further |= _areas(nodes, places, _withins(other.rules))
    if further - near:
        found = watches.on_nodes(ctx.database, namespace, near | further)
    return [_resident(nodes, namespace, other) for other in found if other.tags or other.rules]


def _withins(rules: NeighbourRules | None) -> set[str | None]:
    return {search.within for search in rules.searches} if rules else set()


def _areas(nodes: NodeIndex, places: Collection[int], withins: Iterable[str | None]) -> set[int]:
    """Return the ids of these nodes, and of all that share one of the labels with them."""
    found = set(places)
    for label in filter(None, withins):
        members = nodes.labelled(label).groups_of(np.array(list(places), dtype=np.intp))
        found.update(np.flatnonzero(members).tolist())
    return {nodes.node_ids[at] for at in found}


def _resident(nodes: NodeIndex, namespace: str, instance: PlacedInstance) -> Resident:
    record = InstanceRecord(
        uuid=instance.uuid,
        namespace=namespace,
        node=nodes.name_of(instance.node_id),
        incoming_node=nodes.name_of(instance.incoming_id),
        tags=instance.tags,
        rules=instance.rules,
    )
    return Resident(record, _NO_REQUEST, movable=False)
