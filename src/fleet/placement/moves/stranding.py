"""Whether growth would strand a guest: leave it without a destination after the loss of its node.

Only the losses that the growth can affect are examined, and only those for which no bound proves room are planned.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from fleet.placement.explain import what_if
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.guests_by_node import Guest, GuestsByNode, Unit
from fleet.placement.moves.replicas import would_wait
from fleet.placement.moves.restarts import is_room_certain, plan_restarts


@dataclass(frozen=True, slots=True)
class Arrival:
    """A new guest, or the new form of one that is resized or updated."""

    guest: Guest
    before: Guest | None = None


@dataclass(frozen=True, slots=True)
class Stranding:
    """`newly` had a destination before, or are new. `anyway` are arrivals that no placement could protect.

    `waiting` would be among `newly`, but only their siblings strand them.
    """

    newly: frozenset[str] = frozenset()
    anyway: frozenset[str] = frozenset()
    waiting: frozenset[str] = frozenset()


class Trial:
    """Some arrivals, tried out on the fleet. `guests_by_node` changes meanwhile, so no other thread may use it."""

    def __init__(
        self, guests_by_node: GuestsByNode, present: Callable[[], Destinations], arrivals: Sequence[Arrival]
    ) -> None:
        self._guests_by_node = guests_by_node
        self._present = present
        self._arrivals = arrivals
        self._changed: dict[str, list[Guest]] = {}
        for arrival in arrivals:
            for guest in filter(None, (arrival.before, arrival.guest)):
                self._changed.setdefault(guest.home, list(guests_by_node.guests.get(guest.home, ())))
            if arrival.before:
                self._changed[arrival.before.home].remove(arrival.before)
            self._changed[arrival.guest.home].append(arrival.guest)

    def stranding(self, is_tight: Callable[[Unit], bool], is_late: Callable[[], bool]) -> Stranding | None:
        """Stop at the first loss that strands a guest newly. None: the time ran out.

        `is_tight` may be false only for a unit that has more nodes than any node has guests.
        """
        with self._guests_by_node.assuming(self._changed):
            tight = self._tight_units(is_tight)
        anyway = {arrival.guest.uuid for arrival in self._arrivals if self._guests_by_node.why_left(arrival.guest)}
        waiting: set[str] = set()
        for node, units in tight.items():
            if is_late():
                return None
            with self._guests_by_node.assuming(self._changed if self._sees_change(node) else {}):
                if is_room_certain(self._after, units):
                    continue
                stranded = _stranded(self._after, node)
            if not stranded:
                continue
            excused = self._excused(node)
            anyway |= stranded & excused & {arrival.guest.uuid for arrival in self._arrivals}
            if stranded <= excused:
                continue
            with self._guests_by_node.assuming(self._changed):
                unexcused = stranded - excused
                for guest in self._guests_by_node.guests[node]:
                    if guest.uuid in unexcused and would_wait(self._after, guest):
                        waiting.add(guest.uuid)
                newly = _stranded(self._after, node, without=excused | waiting)
            if newly:
                return Stranding(newly=frozenset(newly), waiting=frozenset(waiting))
        return Stranding(anyway=frozenset(anyway), waiting=frozenset(waiting))

    def _sees_change(self, node: str) -> bool:
        return node in self._changed or any(guest.needs.rules for guest in self._guests_by_node.guests[node])

    def _tight_units(self, is_tight: Callable[[Unit], bool]) -> dict[str, list[Unit]]:
        """Return the tight units of each affected loss, those of the changed nodes first."""
        tight: dict[str, list[Unit]] = {node: [] for node in self._changed}
        affected = set(self._changed)
        for units in self._guests_by_node.kinds.values():
            example = next(iter(units))
            if not is_tight(example):
                continue
            for unit in units:
                tight.setdefault(unit.home, []).append(unit)
            if self._can_affect(example):
                affected.update(unit.home for unit in units)
        return {node: units for node, units in tight.items() if units and node in affected}

    def _can_affect(self, unit: Unit) -> bool:
        guests = [guest for arrival in self._arrivals for guest in (arrival.before, arrival.guest) if guest]
        if any(guest.matches(link, unit.namespace) for link in unit.links for guest in guests):
            return True
        present = self._present()
        reach = present.reach(unit)
        return any(reach[present.frame.nodes.index[node]] for node in self._changed)

    def _excused(self, node: str) -> set[str]:
        """Return the guests whose stranding is no reason to refuse."""
        present = self._present()
        excused = _stranded(present, node)
        for arrival in self._arrivals:
            if arrival.guest.home != node:
                continue
            was_stranded = arrival.before and arrival.guest.uuid in _stranded(present, arrival.before.home)
            if was_stranded or not present.has_second_node(arrival.guest):
                excused.add(arrival.guest.uuid)
        return excused

    @cached_property
    def _after(self) -> Destinations:
        return Destinations(_with_arrivals(self._present().frame, self._arrivals), self._guests_by_node)


def stranded_guests(
    destinations: Destinations, is_tight: Callable[[Unit], bool], excused: Collection[str] = ()
) -> Iterator[Guest]:
    """Examine every loss, for a change that closes nodes. The `excused` guests neither count nor take room."""
    guests_by_node = destinations.guests_by_node
    tight: dict[str, list[Unit]] = {}
    for units in guests_by_node.kinds.values():
        if is_tight(next(iter(units))):
            for unit in units:
                tight.setdefault(unit.home, []).append(unit)
    for node in sorted(tight):
        if is_room_certain(destinations, tight[node]):
            continue
        stranded = _stranded(destinations, node).difference(excused)
        if stranded and any(guest.uuid in excused for guest in guests_by_node.guests[node]):
            stranded = _stranded(destinations, node, without=excused)
        yield from (guest for guest in guests_by_node.guests[node] if guest.uuid in stranded)


def _stranded(destinations: Destinations, node: str, without: Collection[str] = ()) -> set[str]:
    units = destinations.guests_by_node.units(node, without, joins_companions=False)
    return {unit.guests[0].uuid for unit in units}.difference(plan_restarts(destinations, [node], without=without))


def _with_arrivals(frame: FleetColumns, arrivals: Iterable[Arrival]) -> FleetColumns:
    """Return the fleet once the growth is complete. A resize that moves has left its node by then."""
    for arrival in arrivals:
        guest = arrival.guest
        before = arrival.before
        request = guest.needs.request
        at = frame.nodes.index[guest.home]
        if before is None:
            frame = what_if.with_arrival(frame, None, at, guest.amounts, request.needs, sleepy=request.is_sleepy)
        elif before.home == guest.home:
            increase = (guest.amounts - before.amounts).floored()
            frame = what_if.with_arrival(
                frame, None, at, increase, request.resource_needs, sleepy=request.is_sleepy, held=before.holdings
            )
        else:
            source = frame.nodes.index[before.home]
            frame = what_if.with_arrival(
                frame, source, at, guest.amounts, request.needs, sleepy=request.is_sleepy, held=before.holdings
            )
            frame = what_if.with_departure(frame, source, before.amounts, before.holdings)
    return frame
