"""The cheap bound of `SURVIVE=node`: a guest with far more destinations than its node has guests needs no plan.

Another guest, whether it restarts or is new, can shut a unit out of one node. An instance that the unit must avoid can
shut it out of one node, or of one topology under `within`. So the unit is sure of a place after the loss of its node if

    nodes that fit - guests of its node - nodes near instances to avoid > further growths

A unit is *ample* if this holds for twice the `window`. Up to `window` growths may then be admitted without seeing each
other: the later one is at most a window after the earlier, which is at most a window after what it saw.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import Final, NamedTuple

import numpy as np

from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.guests_by_node import GuestsByNode, Unit
from fleet.placement.moves.restarts import topology_size
from fleet.placement.moves.stranding import Arrival

WINDOW_MAX: Final = 128
NODES_PER_GROWTH: Final = 8  # a smaller fleet has a smaller window


class _Pool(NamedTuple):
    size: int
    changes: int  # how many changes of nodes had been seen when it was counted


class Margins:
    """`read_frame` is called only if the nodes must be counted again, and at most once between two `renew`s."""

    def __init__(self, guests_by_node: GuestsByNode, read_frame: Callable[[], FleetColumns]) -> None:
        self.guests_by_node = guests_by_node
        self._read_frame = read_frame
        self._changes = 0
        self._pools: dict[Hashable, _Pool] = {}
        self.renew(0)

    def renew(self, changed_nodes: int) -> None:
        """Take over the guests after some nodes have changed in any way."""
        self._changes += changed_nodes
        self._most_guests = max(map(len, self.guests_by_node.guests.values()), default=0)
        self._destinations: Destinations | None = None
        self._contested: set[str] | None = None

    @property
    def window(self) -> int:
        return min(WINDOW_MAX, len(self.guests_by_node.origins) // NODES_PER_GROWTH)

    def destinations(self) -> Destinations:
        if self._destinations is None:
            self._destinations = Destinations(self._read_frame(), self.guests_by_node)
        return self._destinations

    def are_ample(self, arrivals: Sequence[Arrival]) -> bool:
        """Whether the bound proves room for the arrivals and for every guest that they could affect."""
        if len(arrivals) > self.window or not self.concern_only_their_nodes(arrivals):
            return False
        if self._contested is None:
            self._contested = self._reach_of_scarce_units()
        return self._contested.isdisjoint(arrival.guest.home for arrival in arrivals)

    def concern_only_their_nodes(self, arrivals: Sequence[Arrival]) -> bool:
        """Whether the arrivals are ample, and take nothing from others but room on their nodes."""
        guests_by_node = self.guests_by_node
        for arrival in arrivals:
            guest = arrival.guest
            unit = Unit([guest], guests_by_node.origins[guest.home])
            if arrival.before and arrival.before.home != guest.home:
                return False
            if guests_by_node.why_left(guest) or guest.needs.requires_others or any(link.within for link in unit.links):
                return False
            may_join_a_unit = guest.tags and any(
                mate.needs.requires_others for mate in guests_by_node.guests.get(guest.home, ())
            )
            if may_join_a_unit or guests_by_node.is_sought_widely(guest) or not self.has_margin(unit, 2 * self.window):
                return False
        return True

    def has_margin(self, unit: Unit, growths: int) -> bool:
        """Whether the unit is sure of a place after this many further growths."""
        wanted = self._most_guests + growths
        for link in unit.links:
            places = self.guests_by_node.matching(link.tags, unit.namespace)
            own = sum(
                (guest.uuid, unit.home) in places and guest.matches(link, unit.namespace) for guest in unit.guests
            )
            wanted += (len(places) - own) * topology_size(self.guests_by_node.node_index, link.within)
        if wanted >= len(self.guests_by_node.origins):
            return False
        pool = self._pools.get(unit.pool)
        if pool is not None and pool.size - (self._changes - pool.changes) > wanted:
            return True
        if pool is None or pool.changes < self._changes:
            pool = _Pool(self.destinations().pool_size(unit), self._changes)
            self._pools[unit.pool] = pool
        return pool.size > wanted

    def _reach_of_scarce_units(self) -> set[str]:
        examples = (next(iter(units)) for units in self.guests_by_node.kinds.values())
        scarce = [unit for unit in examples if not self.has_margin(unit, 2 * self.window)]
        if not scarce:
            return set()
        destinations = self.destinations()
        reach = np.logical_or.reduce([destinations.reach(unit) for unit in scarce])
        return {destinations.frame.nodes.names[at] for at in np.flatnonzero(reach).tolist()}
