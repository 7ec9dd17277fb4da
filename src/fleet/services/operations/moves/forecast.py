"""Dry runs of migrations. They write nothing, and each sees the effect of the earlier ones."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.model.request import PlacementRequest, Reason
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.neighbour_rules import WARNINGS_MAX, Break, warnings_of
from fleet.model.scheduling.siblings import avoided_by
from fleet.placement.choice import best_node
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.what_if import with_arrival
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.moves.companion_plan import Member, Places, Stuck, plan_companions
from fleet.placement.neighbourhood import Neighbourhood
from fleet.placement.pipeline import decide
from fleet.services.base.context import Context
from fleet.services.operations.moves import hardware_moves
from fleet.services.operations.moves.migration_destinations import allowed_destinations
from fleet.services.scheduling.advice import remedies_for
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import ChargedInstance, move_request


class Forecast:
    def __init__(self, ctx: Context, unprotected: Collection[str] = ()) -> None:
        """No warning names a constraint of the instances with the `unprotected` uuids."""
        self._unprotected = unprotected
        self._ctx = ctx
        self._began = ctx.elapsed()
        self._frame = ctx.views.peek().frame
        self._opened: Collection[str] = ()
        self._moved: dict[str, str] = {}
        self._breaks: dict[str, list[Break]] = {}
        self._data_lost: dict[str, str] = {}
        self._in_the_way: dict[str, list[InstanceRecord]] = {}

    @contextmanager
    def opening(self, names: Collection[str]) -> Iterator[None]:
        """Take these cordoned nodes for open, only for the moves within the block."""
        self._opened = names
        try:
            yield
        finally:
            self._opened = ()

    def migrate(
        self,
        instance: InstanceView,
        node: str | None = None,
        *,
        among: Sequence[str] | None = None,
        replaces_devices: bool = False,
    ) -> str | Refusal:
        """Return the destination that `begin_migration` would choose, or raise what it would raise."""
        ctx = self._ctx
        destinations = allowed_destinations(ctx, instance, node, among, replaces_devices=replaces_devices)
        if data_lost := hardware_moves.data_left_behind(ctx.database, instance):
            self._data_lost[instance.uuid] = data_lost
        current, request = move_request(ctx, instance.uuid, Reason.MIGRATE, node=node, destinations=destinations)
        return self.move(current, request)

    def move(self, current: ChargedInstance, request: PlacementRequest) -> str | Refusal:
        ctx = self._ctx
        frame = ctx.views.with_mix(self._open_frame(), [request.strategy])
        view = ClusterView(frame.with_instances(self._neighbours(request)))
        decision = decide(request, view, ctx.seed())
        if decision.refused:
            self._note_siblings(request, view.frame.instances, decision)
            remedies = partial(remedies_for, ctx, request, view.frame, decision.seed, {})
            return replace(Refusal.of(decision), remedies=remedies)
        destination = self._frame.nodes.names[best_node(decision, ctx.failing.last())]
        arrived = replace(view.frame.instances[current.instance.uuid], node=destination)
        self._breaks[arrived.uuid] = Neighbourhood.enforced_in(view.frame).newly_broken(arrived)
        self._arrive(current, request, destination)
        return destination

    def move_companions(
        self, leaving: Sequence[tuple[ChargedInstance, PlacementRequest]], fixed: Sequence[PlacementRequest]
    ) -> Places | Stuck:
        """Move instances that require each other, all or none. `fixed` are their other companions."""
        members = [Member(current.instance.uuid, request, self._neighbours(request)) for current, request in leaving]
        others = [Member(request.instance or "", request, self._neighbours(request)) for request in fixed]
        frame = self._ctx.views.with_mix(self._open_frame(), [member.request.strategy for member in members])
        result = plan_companions(frame, members, others, self._ctx.seed(), self._ctx.failing.last())
        if not isinstance(result, Stuck):
            self._note_breaks(members, result)
            for current, request in leaving:
                self._arrive(current, request, result[current.instance.uuid])
        elif result.refusal is not None:
            (stuck,) = (member for member in members if member.uuid == result.uuid)
            self._note_siblings(stuck.request, stuck.neighbours, result.refusal)
        return result

    def siblings_in_the_way(self, uuid: str) -> Sequence[InstanceRecord]:
        """Return the instances on other nodes that a refused instance must stay apart from."""
        return self._in_the_way.get(uuid, ())

    def _note_siblings(self, request: PlacementRequest, neighbours: InstanceIndex, refusal: Decision) -> None:
        assert request.instance is not None
        own = neighbours[request.instance]
        affinity = request.affinity_spec
        avoided = avoided_by(request.placement_rules, affinity and replace(affinity, prefer_without=()))
        has_dropped_nodes = any(refusal.counts.get(stage) for stage in ("placement_rules", "affinity_constraints"))
        self._in_the_way[own.uuid] = [
            other
            for other in (neighbours.values() if has_dropped_nodes else ())
            if other.namespace == own.namespace
            and other.node not in {None, own.node}
            and any(search.matches(other.tags) for search in avoided)
        ]

    def warnings(self, uuid: str) -> tuple[str, ...]:
        """Say what a foreseen move would leave behind, and which constraints of other instances it would break."""
        data_lost = (self._data_lost[uuid],) if uuid in self._data_lost else ()
        breaks = [broken for broken in self._breaks.get(uuid, ()) if broken.instance not in self._unprotected]
        if not breaks:
            return data_lost
        named = [broken.instance for broken in breaks[:WARNINGS_MAX]]
        names = {
            other.uuid: other.name for other in instances.listing(self._ctx.database, None, len(named), uuids=named)
        }
        return data_lost + warnings_of([replace(broken, name=names.get(broken.instance, "")) for broken in breaks])

    def _open_frame(self) -> FleetColumns:
        return self._frame.with_open(self._opened) if self._opened else self._frame

    def _neighbours(self, request: PlacementRequest) -> InstanceIndex:
        seen = self._ctx.neighbours.seen(self._frame, request, fresh_since=self._began) or InstanceIndex()
        return InstanceIndex(replace(other, node=self._moved.get(other.uuid, other.node)) for other in seen.values())

    def _note_breaks(self, members: Sequence[Member], places: Places) -> None:
        for member in members:
            neighbourhood = Neighbourhood.enforced_in(self._frame.with_instances(member.neighbours))
            breaks = neighbourhood.newly_broken(replace(member.record, node=places[member.uuid]))
            self._breaks[member.uuid] = [broken for broken in breaks if broken.instance not in places]

    def _arrive(self, current: ChargedInstance, request: PlacementRequest, destination: str) -> None:
        held = current.charge
        source = self._frame.nodes.by_id[held.node_id]
        at = self._frame.nodes.index[destination]
        self._frame = with_arrival(
            self._frame, source, at, held.amounts, request.needs, sleepy=held.sleepy, held=held.holdings
        )
        self._moved[current.instance.uuid] = destination
