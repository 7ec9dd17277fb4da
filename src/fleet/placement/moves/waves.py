"""The waves of a maintenance: which nodes are emptied together, and where each of their guests goes.

A wave grows node by node, the emptiest first. A node joins if all its guests find a place after those of the earlier
nodes, so the drains of a wave do not count on the same room. The search is greedy, and can miss a very tight packing.

Each guest gets the decision and the choice that a drain would make: rules, preferences, pressure and the load target
come first. Among the nodes that these leave equal, the lowest `Tier` wins, and then the guest's strategy.
"""

from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, IntEnum, auto
from typing import Final

import numpy as np

from fleet.model.nodes.node import Scheduling
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.choice import best_node
from fleet.placement.columns import SCHEDULINGS, Ints, Mask
from fleet.placement.moves.companion_plan import Member, Places, Stuck, plan_companions
from fleet.placement.moves.companions import find_companions, left_behind, requirements
from fleet.placement.moves.cpu_demand import CpuDemand, Reading
from fleet.placement.moves.guests_by_node import GuestsByNode
from fleet.placement.moves.layout import Layout
from fleet.placement.moves.wave_reserve import WaveReserve
from fleet.placement.pipeline import decide_on, walk_stages
from fleet.placement.stage import all_stages
from fleet.placement.stages import sufficient_idle_disk
from fleet.placement.trace import DecisionTrace

REFUSALS_MAX: Final = 20  # a wave that has a node stops growing after so many others could not join
# These stages drop a node for what it is, or for its guests' tags. Waiting for room does not help against them.
LASTING_STAGES: Final = frozenset(
    {"arch", "backend", "cpu_features", "cpu_max_per_instance", "features", "image", "labels", "networks", "region"}
    | {"affinity_constraints", "neighbour_rules", "network_access", "placement_rules"}
)

Unit = Sequence[int]
"""The guests of one node that require each other, or a single guest."""
Apart = Mapping[str, set[str]]
"""For a node, the nodes that may not share its wave."""


class Tier(IntEnum):
    PIN = auto()  # the guest is pinned there
    FINISHED = auto()  # the guest need not leave again
    LATER = auto()  # it waits for a later wave
    CANDIDATE = auto()  # it could join this wave, unless it receives a guest
    BUSY = auto()  # the guest's measured demand would bring it close to pressure, or its disks are saturated
    CLOSED = auto()  # it is in this wave, and takes no guest


class Fit(Enum):
    """The order within a tier. The strategy can leave no gap for a large guest, so the others are tried after it."""

    STRATEGY = auto()
    FULLEST = auto()
    EMPTIEST = auto()


@dataclass(frozen=True, slots=True)
class Wave:
    nodes: list[str] = field(default_factory=list)
    destinations: dict[str, str] = field(default_factory=dict)  # by uuid
    blocked: dict[str, str] = field(default_factory=dict)  # why a node that was tried could not join
    required_by: dict[str, list[str]] = field(default_factory=dict)  # the stopped dependants that a guest leaves


class Waves:
    """Plans one wave after another on a layout. `names` and `staying`, which says why a guest stays, are by uuid.

    A guest that is `off` moves only if a guest that moves requires it. `failing` is as for `choose`.
    With the `guests_by_node` of the same fleet, each wave keeps the failure reserve.
    """

    def __init__(
        self,
        layout: Layout,
        names: Mapping[str, str],
        staying: Mapping[str, str],
        *,
        guests_by_node: GuestsByNode | None = None,
        ignore_pins: bool = False,
        off: Collection[str] = (),
        readings: Mapping[str, Reading] | None = None,
        failing: Collection[int] = (),
    ) -> None:
        self._layout = layout
        self._guests_by_node = guests_by_node
        self._nodes = layout.nodes
        self._names = names
        self._staying = dict(staying)
        self._ignore_pins = ignore_pins
        self._off = off
        self._cpu_demand = CpuDemand(layout, readings or {}, is_cautious=False)
        self._failing = failing
        self._uuids = [resident.record.uuid for resident in layout.residents]
        self._index = {uuid: guest for guest, uuid in enumerate(self._uuids)}
        self._examined: set[str] = set()
        self._roomy_shapes: set[Hashable] = set()

    def unmovable(self, node: str) -> dict[str, str]:
        """Return the node's guests that would not move even if the others had more room, each with the reason."""
        at = self._nodes.index[node]
        if node not in self._examined:
            self._examined.add(node)
            self._examine(at)
        uuids = (self._uuids[guest] for guest in self._guests(at))
        return {uuid: self._staying[uuid] for uuid in uuids if uuid in self._staying}

    def next(self, waiting: Collection[str], size: int, held: Collection[str] = (), apart: Apart | None = None) -> Wave:
        """Plan a wave of at most `size` nodes. Afterwards, the layout is as when they have returned.

        The `held` nodes wait too, but may not go now.
        """
        for node in set(waiting) - self._examined:
            self.unmovable(node)
        frame = self._layout.frame
        names = self._nodes.names
        used_mb = frame.used[1].tolist()
        order = sorted((self._nodes.index[node] for node in waiting), key=lambda at: (used_mb[at], names[at]))
        finished = ~frame.mask(order)
        order = [at for at in order if names[at] not in held]
        later = ~frame.mask(order[:size])
        closed = frame.mask([])
        receiving = frame.mask([])
        reserve = None if self._guests_by_node is None else WaveReserve(self._guests_by_node, frame)
        wave = Wave()
        for at in order:
            if len(wave.nodes) == size or (wave.nodes and len(wave.blocked) >= REFUSALS_MAX):
                break
            kept_apart = (apart or {}).get(names[at], set())
            if receiving[at] or not kept_apart.isdisjoint(wave.nodes):
                continue
            closed[at] = True
            guests = self._guests(at)
            tiers = np.select(
                [closed, finished, later | receiving], [Tier.CLOSED, Tier.FINISHED, Tier.LATER], Tier.CANDIDATE
            )
            why = self._why_not_now(at) or self._join(at, tiers, reserve)
            if why:
                closed[at] = False
                wave.blocked[names[at]] = why
                continue
            moved = self._moved(guests)
            wave.nodes.append(names[at])
            wave.destinations.update(self._destinations(moved))
            wave.required_by.update(self._required_by_stopped(guests))
            receiving[self._layout.home[moved]] = True
        self._layout.settle()
        return wave

    def all(self, waiting: Collection[str], size: int, apart: Apart | None = None) -> Iterator[Wave]:
        """Yield the waves until no node waits. If some can never go, the last wave has no nodes."""
        remaining = set(waiting)
        while remaining:
            wave = self.next(remaining, size, apart=apart)
            yield wave
            if not wave.nodes:
                return
            remaining.difference_update(wave.nodes)

    def _guests(self, at: int) -> list[int]:
        return [int(guest) for guest in np.flatnonzero(self._layout.home == at)]

    def _examine(self, at: int) -> None:
        """Note the guests that cannot move. The stopped guests are judged too, because they may start in the wave."""
        leaving = self._leaving(at)
        for unit in self._units(leaving):
            if why := self._lasting_obstacle(unit):
                self._staying |= {self._uuids[guest]: why for guest in unit}
        movable = self._movable(at)
        stopped = set(movable).difference(leaving)
        if not stopped:
            return
        for unit in self._units(movable):
            why = None if stopped.isdisjoint(unit) else self._lasting_obstacle(unit)
            if why:
                self._staying |= {self._uuids[guest]: why for guest in stopped.intersection(unit)}

    def _movable(self, at: int) -> list[int]:
        return [guest for guest in self._guests(at) if self._uuids[guest] not in self._staying]

    def _leaving(self, at: int) -> list[int]:
        movable = self._movable(at)
        stopped = [self._uuids[guest] for guest in movable if self._is_off(guest)]
        if not stopped:
            return movable
        requests = {self._uuids[guest]: self._request(guest) for guest in movable}
        staying = left_behind(stopped, requests, self._layout.start.config)
        return [guest for guest in movable if self._uuids[guest] not in staying]

    def _is_off(self, guest: int) -> bool:
        return self._uuids[guest] in self._off

    def _required_by_stopped(self, guests: Sequence[int]) -> dict[str, list[str]]:
        """Return for the guests of one node the stopped guests there that require them, all by uuid."""
        stopped = [self._uuids[guest] for guest in guests if self._is_off(guest)]
        if not stopped:
            return {}
        requests = {self._uuids[guest]: self._request(guest) for guest in guests}
        required = requirements(requests, self._layout.start.config)
        required_by: dict[str, list[str]] = {}
        for dependant in stopped:
            for uuid in required[dependant]:
                required_by.setdefault(uuid, []).append(dependant)
        return required_by

    def _units(self, guests: Sequence[int]) -> list[Unit]:
        """Split the guests of one node. Guests with rules come first, and then the largest."""
        leaving = sorted(guests, key=lambda guest: (-self._layout.sizes[guest, 1], -self._layout.sizes[guest, 0]))
        requests = {self._uuids[guest]: self._request(guest) for guest in leaving if not self._is_plain(guest)}
        companion_sets = find_companions(requests, self._layout.start.config)
        units: list[Unit] = [[self._index[uuid] for uuid in companions] for companions in companion_sets]
        return units + [[guest] for guest in leaving if self._uuids[guest] not in requests]

    def _is_plain(self, guest: int) -> bool:
        """Whether its shape alone decides where it may go."""
        resident = self._layout.residents[guest]
        if resident.request.placement_rules or resident.request.affinity_spec or resident.broken_pin:
            return False
        return not (resident.record.tags and self._layout.neighbourhood.watchers(resident.record))

    def _why_not_now(self, at: int) -> str | None:
        layout = self._layout
        if not layout.start.responding()[at]:
            return "it does not respond"
        if layout.start.counter("scheduling")[at] == SCHEDULINGS.index(Scheduling.DRAINING):
            return "it is being drained already"
        for guest in layout.migrating:
            if self._nodes.names[at] in layout.residents[guest].record.nodes():
                return f"instance {self._names[self._uuids[guest]]} is migrating from or to it"
        return None

    def _join(self, at: int, tiers: Ints, reserve: WaveReserve | None) -> str | None:
        """Empty a node, or leave the layout as it is and return why."""
        guests = self._guests(at)
        closed = tiers == Tier.CLOSED
        for fit in Fit:
            why = self._empty(at, tiers, fit)
            moved = self._moved(guests)
            if why is None and reserve:
                why = reserve.join(self._nodes.names[at], self._destinations(moved), self._layout.frame, closed)
            if why is None:
                return None
            for guest in moved:
                self._layout.undo(guest)
            if not moved:
                break
        return why

    def _moved(self, guests: Sequence[int]) -> list[int]:
        return [guest for guest in guests if self._layout.home[guest] != self._layout.origin[guest]]

    def _destinations(self, guests: Sequence[int]) -> dict[str, str]:
        return {self._uuids[guest]: self._nodes.names[self._layout.home[guest]] for guest in guests}

    def _empty(self, at: int, tiers: Ints, fit: Fit) -> str | None:
        """Move the node's units away, or return why a unit finds no place."""
        for unit in self._units(self._leaving(at)):
            places = self._search(
                unit, self._reachable(unit) & (tiers != Tier.CLOSED), self._tiers_for(unit, tiers, fit)
            )
            if isinstance(places, Stuck):
                return self._in_words(places)
            for uuid, node in places.items():
                self._layout.move(self._index[uuid], self._nodes.index[node])
        return None

    def _tiers_for(self, unit: Unit, tiers: Ints, fit: Fit) -> Ints:
        if self._cpu_demand.of_guests[list(unit)].any():  # the sums matter only to a guest with a demand
            self._cpu_demand.recount()
        is_clear = np.logical_and.reduce([self._cpu_demand.clear_with(guest) for guest in unit])
        is_clear &= ~sufficient_idle_disk.saturated(self._layout.frame)
        tiers = np.where(is_clear, tiers, Tier.BUSY)
        for guest in unit:
            pin = self._layout.residents[guest].broken_pin
            if pin and pin in self._nodes.index:
                tiers[self._nodes.index[pin]] = Tier.PIN
        if fit is Fit.STRATEGY:
            return tiers
        free_mb = self._layout.frame.headroom_memory
        order = np.lexsort((free_mb if fit is Fit.FULLEST else -free_mb, tiers))
        return np.argsort(order).astype(np.int64)  # each node is a tier of its own

    def _search(self, unit: Unit, nodes: Mask, tiers: Ints | None = None) -> Places | Stuck:
        """Find places that keep the unit's constraints, and those of the guests that rely on it."""
        frame = self._layout.frame
        seed = unit[0]
        dependants = self._dependants(unit)
        if len(unit) > 1 or dependants:
            members = [self._among(guest, nodes) for guest in unit]
            fixed = [self._member(guest) for guest in dependants]
            return plan_companions(frame, members, fixed, seed, self._failing, tiers)
        member = self._member(unit[0])
        destinations = self._open_to(unit[0], nodes)
        decision = decide_on(member.request, frame.with_instances(member.neighbours), seed, destinations=destinations)
        if decision.refused:
            return Stuck(member.uuid, decision)
        return {member.uuid: self._nodes.names[best_node(decision, self._failing, tiers)]}

    def _dependants(self, unit: Unit) -> list[int]:
        """Return the other guests whose constraints rely on the unit, except the stopped guests of its node."""
        departed = [replace(self._layout.residents[guest].record, node=None) for guest in unit]
        relying = {self._index[broken.instance] for broken in self._layout.neighbourhood.newly_broken(*departed)}
        home = self._layout.home
        return [guest for guest in sorted(relying) if not self._is_off(guest) or home[guest] != home[unit[0]]]

    def _request(self, guest: int) -> PlacementRequest:
        resident = self._layout.residents[guest]
        own = {"instance": resident.record.uuid, "tags": resident.record.tags, "reason": Reason.MIGRATE}
        return resident.request.model_copy(update=own)

    def _member(self, guest: int) -> Member:
        layout = self._layout
        watchers = layout.neighbourhood.watchers(layout.residents[guest].record)
        seen = {guest, *(self._index[watcher.uuid] for watcher in watchers)}
        requests = {id(layout.residents[other].request): layout.residents[other].request for other in seen}
        seen.update(*map(layout.neighbours, requests.values()))
        return Member(self._uuids[guest], self._request(guest), layout.with_neighbours(layout.start, seen).instances)

    def _among(self, guest: int, nodes: Mask) -> Member:
        member = self._member(guest)
        names = [self._nodes.names[at] for at in np.flatnonzero(self._open_to(guest, nodes)).tolist()]
        return replace(member, request=member.request.model_copy(update={"destinations": names}))

    def _open_to(self, guest: int, nodes: Mask) -> Mask:
        """A guest that is away from its pin may only go there."""
        pin = self._layout.residents[guest].broken_pin
        if not pin or self._ignore_pins:
            return nodes
        if pin not in self._nodes.index:
            return np.zeros_like(nodes)
        return nodes & self._layout.start.mask(self._nodes.index[pin])

    def _lasting_obstacle(self, unit: Unit) -> str | None:
        layout = self._layout
        if self._is_plain(unit[0]):
            shape = layout.shape(unit[0])
            if shape in self._roomy_shapes or np.count_nonzero(layout.fitting(unit[0], layout.frame)) > 1:
                self._roomy_shapes.add(shape)
                return None
        result = self._search(unit, self._reachable(unit))
        if not isinstance(result, Stuck):
            return None
        if result.refusal is None:
            return self._in_words(result) if result.broken_for in self._staying else None
        trace = result.refusal.evidence
        assert isinstance(trace, DecisionTrace)
        lasting = [stage for stage in all_stages() if stage.name in LASTING_STAGES]
        suitable = walk_stages(lasting, trace.query, trace.frame, explain=False).left & self._reachable(unit)
        return None if suitable.any() else self._in_words(result)

    def _reachable(self, unit: Unit) -> Mask:
        home = self._layout.home[unit[0]]
        reachable: Mask = self._layout.group == self._layout.group[home]
        reachable[home] = False
        return reachable

    def _in_words(self, stuck: Stuck) -> str:
        name = self._names[stuck.uuid]
        if stuck.refusal is not None:
            return f"no other node can take {name}: {stuck.refusal.summary}"
        return f"no node with room for {name} keeps the constraints of {self._names[stuck.broken_for or stuck.uuid]}"
