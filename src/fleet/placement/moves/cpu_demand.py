"""How much CPU the guests and nodes of a layout ask for, in threads, and which nodes can take more.

A guest's *CPU demand* is its use plus its wait, because a starved guest takes more as soon as it can. A node's demand
is the sum over the guests that the ledger has there or on their way there, plus what its other processes use. So it
follows a move at once, while the node's own figures take a minute or two.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from fleet.model.nodes.load import GuestLoad, NodeLoad
from fleet.placement.columns import Mask
from fleet.placement.moves.layout import Layout, Resident

CLEAR_MARGIN: Final = 0.05  # of its threads: so far a destination stays below the use at which pressure can begin
IDLE_THREADS: Final = 0.1  # guests that ask for less compete with nobody
DAEMON_THREADS: Final = 0.5  # what the other processes of an otherwise idle node may use


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The fresh figures of one node."""

    load: NodeLoad = field(default_factory=NodeLoad)
    guests: Mapping[str, GuestLoad] = field(default_factory=dict)
    pressure: Collection[str] = ()  # `cpu`, `memory`, both or none
    is_settling: bool = False  # the figures may still include a guest that has moved away


class CpuDemand:
    """Follows the moves of its layout. `readings` are by node name.

    If `is_cautious`, a guest without figures is fully busy, and a node without figures takes no guest. Otherwise only
    what guests are known to ask for counts.
    """

    def __init__(self, layout: Layout, readings: Mapping[str, Reading], *, is_cautious: bool) -> None:
        unknown = Reading()
        self._layout = layout
        self._is_cautious = is_cautious
        self.readings = [readings.get(name, unknown) for name in layout.nodes.names]
        self.pressed = np.array([bool(reading.pressure) for reading in self.readings], dtype=np.bool_)
        loads = [reading.load for reading in self.readings]
        self.capacity = np.array([load.cpu_capacity or 0.0 for load in loads])
        self.is_known = (self.capacity > 0) & np.array([load.cpu_busy is not None for load in loads], dtype=np.bool_)
        self.busy_from = self.capacity * float(layout.start.config.pressure_cpu_busy_percent) / 100
        self.of_processes = np.array([_of_processes(load) if is_cautious else 0.0 for load in loads])
        self.guest_loads = [
            self.readings[at].guests.get(resident.record.uuid, GuestLoad())
            for resident, at in zip(layout.residents, layout.origin, strict=True)
        ]
        self.of_guests = np.array(list(map(self._of_guest, layout.residents, self.guest_loads)))
        self._incoming = np.zeros(len(loads))
        for instance in layout.migrating:
            to = layout.nodes.index[layout.residents[instance].record.incoming_node or ""]
            self._incoming[to] += self.of_guests[instance]
        self.recount()

    def recount(self) -> None:
        """Catch up with the layout."""
        self._hosted = self._incoming + np.bincount(self._layout.home, self.of_guests, len(self.capacity))
        self.of_nodes = self._hosted + self.of_processes
        self._room = self.busy_from - CLEAR_MARGIN * self.capacity - self.of_nodes
        self._is_idle = (self._hosted < IDLE_THREADS) & (self.of_processes <= DAEMON_THREADS)

    def clear_with(self, instance: int) -> Mask:
        """Return the nodes that are under no pressure, and stay well clear of CPU pressure with the instance."""
        demand = self.of_guests[instance]
        if not demand and not self._is_cautious:
            return ~self.pressed
        # One busy guest on an otherwise idle node is no pressure, even if it fills the node.
        is_alone = self._is_idle & (demand <= self.capacity)
        is_clear = np.where(self.is_known, (demand <= self._room) | is_alone, not self._is_cautious)
        return is_clear & ~self.pressed

    def _of_guest(self, resident: Resident, load: GuestLoad) -> float:
        cpus = resident.record.amounts.cpus  # without dedicated ones
        if not resident.running and not resident.record.draft:
            return 0.0
        if self._is_cautious and (load.cpu_use is None or load.cpu_wait is None):
            return float(cpus)
        return min(float(cpus), (load.cpu_use or 0.0) + (load.cpu_wait or 0.0))


def _of_processes(load: NodeLoad) -> float:
    return max(0.0, (load.cpu_busy or 0.0) - (load.guests_cpu_use or 0.0))
