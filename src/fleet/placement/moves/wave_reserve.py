"""Whether a wave of a maintenance keeps the reserve of `SURVIVE=node`: the sum, and a restart for each guest.

As for a growth, a shortage that exists before the wave holds back only a node that would make it worse.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Final

from fleet.placement.columns import CORDONED, LEDGER_AT, Mask
from fleet.placement.explain.explanation import amounts_text
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.guests_by_node import Guest, GuestsByNode
from fleet.placement.moves.margins import Margins
from fleet.placement.moves.stranding import stranded_guests
from fleet.placement.stages import failure_reserve

_WITHOUT_IT: Final = "without it, the failure reserve (SURVIVE=node) would lack"


class WaveReserve:
    """Follows one wave from the fleet `before` it. `guests_by_node` takes over the moves of each node that joins."""

    def __init__(self, guests_by_node: GuestsByNode, before: FleetColumns) -> None:
        self._guests_by_node = guests_by_node
        self._headroom = failure_reserve.headroom(before)
        self._excused = {guest.uuid for guest in self._stranded(before)}

    def join(self, node: str, destinations: Mapping[str, str], frame: FleetColumns, closed: Mask) -> str | None:
        """Add a node to the wave, or return why the reserve forbids it. `frame` and `closed` include the node."""
        ledger = frame.ledger.copy()
        ledger[LEDGER_AT["scheduling"], closed] = CORDONED
        during = replace(frame, ledger=ledger)
        headroom = failure_reserve.headroom(during)
        lacking = {name: -left for name, left in headroom.items() if left < min(0, self._headroom.get(name, 0))}
        if lacking:
            return f"{_WITHOUT_IT} {amounts_text(lacking)}"
        changed = self._guests_after(node, destinations)
        with self._guests_by_node.assuming(changed):
            stranded = next(self._stranded(during, self._excused), None)
        if stranded:
            return f"{_WITHOUT_IT} a node to restart {stranded.name} after the loss of {stranded.home}"
        for home, guests in changed.items():
            self._guests_by_node.put(home, guests)
        return None

    def _guests_after(self, source: str, destinations: Mapping[str, str]) -> dict[str, list[Guest]]:
        guests_by_node = self._guests_by_node
        changed: dict[str, list[Guest]] = {}
        for guest in guests_by_node.guests.get(source, ()):
            home = destinations.get(guest.uuid)
            if home is None or home not in guests_by_node.origins:  # it stays, or that node has just been removed
                continue
            changed.setdefault(source, list(guests_by_node.guests[source])).remove(guest)
            changed.setdefault(home, list(guests_by_node.guests.get(home, ()))).append(replace(guest, home=home))
        return changed

    def _stranded(self, frame: FleetColumns, excused: Collection[str] = ()) -> Iterator[Guest]:
        margins = Margins(self._guests_by_node, lambda: frame)
        return stranded_guests(margins.destinations(), lambda unit: not margins.has_margin(unit, 0), excused)
