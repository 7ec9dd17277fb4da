"""A fencing switches a node off, reads its power, or blocks it in Ceph. The leading reconciler carries it out.

| state       | meaning                                                              | next                            |
|-------------|----------------------------------------------------------------------|---------------------------------|
| requested   | An operator has asked for it.                                        | running, cancelled              |
| running     | It is recorded, and the agent may have started.                      | any state below                 |
| done        | The agent has confirmed it. An automatic one has its evacuation.     |                                 |
| failed      | The agent has failed, or the node lives although it reads as off.    |                                 |
| interrupted | The reconciler stopped or lost its lease. The node may be on or off. |                                 |
| cancelled   | No `off` was sent, and no evacuation began.                          |                                 |

Someone may switch a node on at any time. So only the transaction that ends a fencing starts an evacuation, and after
an operator's fencing an automatic check first looks for a sign of life.

An automatic `off` becomes a `block` when it reaches the level `ceph`. That is done once its evacuation is stored,
whose moves wait for the blocklist. It never proves that the node is off.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from fleet.model.access.actor import RECOVERY, Actor

PICK_UP_SECONDS: Final = 120  # an older request must not surprise the operator by cutting the power


class FenceAction(StrEnum):
    OFF = "off"
    CHECK = "check"
    BLOCK = "block"
    READ = "read"  # a quick reading, because an operator says that the node is off; done also if no device answers


class FencingState(StrEnum):
    REQUESTED = "requested"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    INTERRUPTED = "interrupted"
    CANCELLED = "cancelled"


class Power(StrEnum):
    ON = "on"
    OFF = "off"


@dataclass(frozen=True, slots=True, kw_only=True)
class Fencing:
    id: str
    node: str
    action: FenceAction
    state: FencingState
    by: Actor
    reason: str = ""  # never has text from the agent
    power: Power | None = None  # what the agent read last
    power_before: Power | None = None  # what an automatic one read before it switched, if it read
    outage_at: int | None = None  # the node's last sample, if the node was missing at the request
    task_id: str | None = None  # the evacuation that it started
    created_at: int | None = None
    finished_at: int | None = None

    @property
    def automatic(self) -> bool:
        return self.by == RECOVERY

    @property
    def node_was_missing(self) -> bool:
        return self.automatic or self.outage_at is not None
