"""The loss of some nodes, as the report foresees it and as an evacuation carries it out.

The restart planner finds a place for as many instances as it can. Each then gets an ordinary decision, among the
nodes on which it takes nothing that the plan needs for the others.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from fleet.model.capacity.supply import totals_of
from fleet.model.scheduling.decision import Decision
from fleet.placement import stocks
from fleet.placement.choice import best_node
from fleet.placement.columns import LEDGER_AT, STATES
from fleet.placement.explain import what_if
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.guests_by_node import Guest, Unit
from fleet.placement.moves.restarts import Packing, is_room_certain, plan_restarts
from fleet.placement.pipeline import decide_on
from fleet.placement.rules import tag_searches

RACK_LABEL = "rack"


class Restart(NamedTuple):
    guest: Guest
    destination: str | None
    lost_disks: Sequence[str]  # by name; with any, the destination is for a rebuild
    why: str | None  # set if there is no destination

    @property
    def local_disk(self) -> bool:
        return bool(self.lost_disks)


def failure_domains(frame: FleetColumns, kind: str) -> dict[str, list[int]]:
    """Return the nodes that fail together, sorted by a name such as `rack=r1`. A node without a rack fails alone."""
    domains = defaultdict(list)
    for at, (name, attributes) in enumerate(zip(frame.nodes.names, frame.nodes.attributes, strict=True)):
        rack = attributes.labels.get(RACK_LABEL) if kind == "rack" else None
        domains[name if rack is None else f"{RACK_LABEL}={rack}"].append(at)
    return dict(sorted(domains.items()))


class Loss:
    """A plan for the restarts after a loss, while they happen. Nodes are given by name."""

    def __init__(
        self,
        destinations: Destinations,
        lost: Sequence[str],
        without: Collection[str] = (),
        earlier: Sequence[Sequence[str]] = (),
    ) -> None:
        """`without` are the uuids that will not restart. `earlier` is what was `remaining` in a previous step."""
        guests_by_node = destinations.guests_by_node
        self._destinations = destinations
        self._nodes = destinations.frame.nodes
        hints = {uuid: self._nodes.index[node] for uuid, node in earlier if node in self._nodes.index}
        self._plan = dict(plan_restarts(destinations, lost, without=without, earlier=hints))
        pressed = self._nodes.pressed
        if pressed is not None and pressed[list(self._plan.values())].any():
            calmer = plan_restarts(destinations, lost, without=without, earlier=hints, last_resort=pressed)
            if calmer.keys() >= self._plan.keys():  # pressure must cost no guest its restart
                self._plan = dict(calmer)
        self._units = {
            unit.guests[0].uuid: unit
            for node in lost
            for unit in guests_by_node.units(node, without, joins_companions=False)
        }
        self._linked = [unit for unit in self._units.values() if unit.links]
        joined = (unit for node in lost for unit in guests_by_node.units(node, without))
        self.with_companions = {guest.uuid for unit in joined if len(unit.guests) > 1 for guest in unit.guests}
        self._packing = Packing(destinations, lost)
        for uuid, at in self._plan.items():
            self._packing.put(self._units[uuid], at)
        homeless = {uuid for uuid, unit in self._units.items() if not destinations.fitting(unit).any()}
        units = [unit for node in lost for unit in guests_by_node.units(node, {*without, *homeless})]
        # If so, the instances fit in any order, wherever each of them goes.
        self.is_roomy = not units or (len(lost) == 1 and is_room_certain(destinations, units, in_any_order=True))

    @property
    def remaining(self) -> list[list[str]]:
        """The uuid and the planned node of each restart to come, in an order that works."""
        return [[uuid, self._nodes.names[at]] for uuid, at in self._plan.items()]

    def has_place_for(self, uuid: str) -> bool:
        return uuid in self._plan

    def needed_by_others(self, uuid: str) -> set[str]:
        """Return the nodes that have room for an instance, but where it could cost another one its restart."""
        unit = self._units.get(uuid)
        if unit is None or self.is_roomy:
            return set()
        needed = self._destinations.fitting(unit).copy()
        if uuid not in self._plan or not (uuid in self.with_companions or self._is_entangled(unit)):
            needed &= ~self._packing.spare_for(unit)
        needed[self._nodes.index[unit.home]] = False
        if uuid in self._plan:
            needed[self._plan[uuid]] = False
        return {self._nodes.names[at] for at in np.flatnonzero(needed).tolist()}

    def short_for(self, uuid: str) -> list[str]:
        """Return the resources for which the nodes of `needed_by_others` cannot take an instance too."""
        nodes = [self._nodes.index[name] for name in self.needed_by_others(uuid)]
        return self._packing.short_for(self._units[uuid], nodes) if nodes else []

    def settle(self, uuid: str, node: str) -> None:
        """Note that an instance has gone to a node."""
        planned = self._plan.pop(uuid, None)
        at = self._nodes.index.get(node)
        if uuid in self._units and at is not None and at != planned:
            self._packing.put(self._units[uuid], at)
            if planned is not None:
                self._packing.release(self._units[uuid], planned)

    def _is_entangled(self, unit: Unit) -> bool:
        """Whether its node matters to a later restart for more than room: for a link, or a resource that both need."""
        (guest,) = unit.guests
        if unit.has_needs:
            others = (self._units[uuid] for uuid in self._plan if uuid != guest.uuid)
            resources = totals_of(stocks.relevant(self._destinations.frame, unit.taken[0]))
            if any(need.resource in resources for other in others for need in other.taken[0]):
                return True
        return any(
            guest.matches(link, other.namespace)
            for other in self._linked
            if other is not unit and other.guests[0].uuid in self._plan
            for link in other.links
        )


def foresee(destinations: Destinations, lost: Sequence[str], failing: Collection[int] = ()) -> list[Restart]:
    """Return a destination or a reason for each instance of the lost nodes, the largest first."""
    guests_by_node = destinations.guests_by_node
    index = destinations.frame.nodes.index
    ledger = destinations.frame.ledger.copy()
    ledger[LEDGER_AT["state"], [index[node] for node in lost]] = STATES.index("missing")
    frame = replace(destinations.frame, ledger=ledger)
    # One that moves between two lost nodes is listed once, and one that moves away has its destination already.
    guests = [guest for node in lost for guest in guests_by_node.guests.get(node, ()) if guest.moving_to not in lost]
    guests.sort(key=lambda guest: (-guest.size.memory_mb, -guest.size.cpus, guest.name, guest.uuid))
    by_uuid = {guest.uuid: guest for guest in guests}
    moved = {guest.uuid: guest.moving_to for guest in guests if guest.moving_to}
    loss = Loss(destinations, lost, without=set(moved))

    def decide(guest: Guest, avoided: Collection[str] = ()) -> Decision:
        origin = guests_by_node.origins[guest.home].of_guests([guest])
        able = guests_by_node.receivers(origin, frame.nodes) & ~frame.mask([index[name] for name in avoided])
        request = guest.needs.request.model_copy(
            update={
                "instance": guest.uuid,
                "arch": guest.needs.request.arch or origin.arch,
                "destinations": None if able.all() else [frame.nodes.names[at] for at in np.flatnonzero(able).tolist()],
            }
        )
        own = InstanceRecord(
            uuid=guest.uuid,
            namespace=guest.namespace,
            node=guest.home,
            amounts=guest.amounts,
            holdings=origin.kept_by(guest),
        )
        neighbours = [
            InstanceRecord(
                uuid=place.uuid, namespace=guest.namespace, node=moved.get(place.uuid, place.node), tags=tags
            )
            for search in tag_searches(request)
            for place, tags in guests_by_node.matching(dict(search), guest.namespace).items()
        ]
        return decide_on(request, frame.with_instances(InstanceIndex([*neighbours, own])), seed=len(moved))

    def best_for(guest: Guest) -> str | None:
        """As in an evacuation, a node on which it breaks a neighbour's constraint is the last resort."""
        avoided = loss.needed_by_others(guest.uuid)
        decision = decide(guest, avoided)
        if decision.refused:
            return None
        best = frame.nodes.names[best_node(decision, failing)]
        record = neighbourhood.get(guest.uuid)
        # Judging one node is cheap, and all of them is not.
        breaks = neighbourhood.newly_broken(replace(record, node=best)) if record else []
        if record is None or not any(broken.by_arrival for broken in breaks):
            return best
        closed = {frame.nodes.names[at] for _, nodes in neighbourhood.closed_to(record) for at in np.flatnonzero(nodes)}
        decision = decide(guest, avoided | closed)
        return best if decision.refused else frame.nodes.names[best_node(decision, failing)]

    neighbourhood = destinations.neighbourhood
    originals = []
    for uuid, planned in loss.remaining:
        guest = by_uuid[uuid]
        moved[uuid] = planned
        if uuid not in loss.with_companions:
            moved[uuid] = best_for(guest) or planned  # if the nodes shed load, that only delays the restart
        if original := neighbourhood.get(uuid):
            originals.append(original)
            neighbourhood.put(replace(original, node=moved[uuid]))
        loss.settle(uuid, moved[uuid])
        taken = guests_by_node.origins[guest.home].taken_by(guest)
        frame = what_if.with_arrival(
            frame, index[guest.home], index[moved[uuid]], guest.amounts, taken, sleepy=guest.needs.request.is_sleepy
        )
    for original in originals:
        neighbourhood.put(original)

    restarts = []
    for guest in guests:
        origin = guests_by_node.origins[guest.home].of_guests([guest])
        why = guests_by_node.why_left(guest)
        if why is None and guest.uuid not in moved:
            decision = decide(guest)
            why = decision.summary if decision.refused else "the instances that it must run with have no room"
            if origin.source.shared_pools:
                why += f"; its destination must share the storage of pool {' and '.join(sorted(origin.surviving))}"
        destination = None if why else moved[guest.uuid]
        restarts.append(Restart(guest, destination, lost_disks=origin.lost_disks(guest), why=why))
    return restarts
