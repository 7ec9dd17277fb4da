"""How a node comes back after its automatic fencing, with `AUTO_RETURN`.

| state       | the node                                       | next                                            |
|-------------|------------------------------------------------|-------------------------------------------------|
| switch_on   | read as on, and fleet has cut its power        | awaited, once it is evacuated and switched on   |
| awaited     | is off, boots, or is not healthy yet           | probation, once it is healthy                   |
| probation   | has been healthy since `healthy_since`         | uncordoned; last_resort, if it has failed twice |
| last_resort | stays closed, but takes what fits nowhere else | only an operator opens it                       |

A node that fleet has found off, or has only blocked in Ceph, begins in `awaited`.

| event in any state                                    | effect                                           |
|-------------------------------------------------------|--------------------------------------------------|
| The node is no longer healthy.                        | It is awaited again.                             |
| fleet fences it again.                                | The return begins anew, and the failure counts.  |
| An operator cordons, drains, evacuates or fences it.  | The return ends, and the node stays closed.      |
| An operator uncordons it.                             | The return ends, and its failures are forgotten. |
| A wave of a maintenance has it.                       | The return waits.                                |
| `AUTO_RETURN` or `AUTO_EVACUATE` is turned off.       | The return ends, and the node stays closed.      |
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from fleet.model.nodes.node import NodeState

FAILURE_MEMORY_SECONDS: Final = 7 * 86_400


class ReturnState(StrEnum):
    SWITCH_ON = "switch_on"
    AWAITED = "awaited"
    PROBATION = "probation"
    LAST_RESORT = "last_resort"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReturn:
    node_id: int
    name: str
    state: ReturnState
    node_state: NodeState
    healthy_since: int | None  # each change of `node_state` clears it
    has_failed_twice: bool
    read_at: int

    @property
    def healthy_seconds(self) -> float | None:
        """None also after the clock has stepped back, so that the probation begins again."""
        if self.healthy_since is None or self.healthy_since > self.read_at:
            return None
        return (self.read_at - self.healthy_since) / 1e6


def is_second_failure(earlier_outage_at: int | None, outage_at: int) -> bool:
    """An outage can have two fencings: a block, and later the cut of the power."""
    if earlier_outage_at is None or earlier_outage_at == outage_at:
        return False
    return outage_at - earlier_outage_at < FAILURE_MEMORY_SECONDS * 1_000_000
