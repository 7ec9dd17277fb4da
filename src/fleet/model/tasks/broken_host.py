"""When guests leave a live node that has lost their storage or their network (`AUTO_LEAVE_BROKEN_HOST`).

| of the nodes that report and have that storage or network | the time without it |
|-----------------------------------------------------------|---------------------|
| more than half have it working                            | counts              |
| half or fewer have                                        | begins again        |

So the end of a general outage, which the nodes notice at different moments, moves no guest.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.sample import offline_networks, storage_problem
from fleet.model.storage.storage_pools import pools_in

NETWORK_SECONDS: Final = 60
STORAGE_SECONDS: Final = 120
DEPARTURES_MAX: Final = 3  # of one guest within the next time; a further departure needs `REST_SECONDS`
REMEMBERED_SECONDS: Final = 86_400
REST_SECONDS: Final = 3600


class Lack(NamedTuple):
    """What a node has lost, by the node's own name for it."""

    kind: Literal["pool", "network"]
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"

    @property
    def wait_seconds(self) -> int:
        return STORAGE_SECONDS if self.kind == "pool" else NETWORK_SECONDS


class Departures(NamedTuple):
    """The recent tasks that were to take one guest off a broken host."""

    tasks: int
    age_seconds: float  # since the latest has ended
    was_cancelled: bool  # the latest


class Tally(NamedTuple):
    working: int
    nodes: int

    @property
    def is_majority(self) -> bool:
        return 2 * self.working > self.nodes


def lacks_of(metrics: Mapping[str, Any]) -> frozenset[Lack]:
    lacks = {Lack("pool", name) for name, pool in pools_in(metrics).items() if pool.offline}
    if storage_problem(metrics):
        lacks.add(Lack("pool", DEFAULT_POOL))
    lacks.update(Lack("network", name) for name in offline_networks(metrics))
    return frozenset(lacks)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportingNode:
    name: str
    lacks: frozenset[Lack]
    storages: Mapping[str, str]  # by pool; only those that are shared
    networks: frozenset[str]
    is_closed: bool  # by an operator, or for a maintenance


def tally(node: ReportingNode, lack: Lack, nodes: Sequence[ReportingNode]) -> Tally:
    """Count the nodes that have what `node` lacks. Another node may mount the same storage as another pool."""
    counted = []
    for other in nodes:
        if lack.kind == "network":
            names = [lack.name] if lack.name in other.networks or lack in other.lacks else []
        else:
            names = [pool for pool, storage in other.storages.items() if storage == node.storages.get(lack.name)]
        if names:
            counted.append(all(Lack(lack.kind, name) not in other.lacks for name in names))
    return Tally(counted.count(True), len(counted))


def why_resting(departures: Departures | None, counted_seconds: float) -> str | None:
    """Flapping hosts would pass a guest round for ever. A trouble that lasts still ends the rest."""
    if departures is None or min(counted_seconds, departures.age_seconds) >= REST_SECONDS:
        return None
    if departures.was_cancelled and departures.age_seconds < REST_SECONDS:
        return "an operator has cancelled its move, so fleet waits an hour"
    if departures.tasks >= DEPARTURES_MAX:
        return f"fleet has moved it, or tried to, {DEPARTURES_MAX} times within a day, and now waits an hour"
    return None
