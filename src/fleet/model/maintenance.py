"""A maintenance empties nodes in waves, so that an operator's tool can work on them.

| state of a node | meaning                                                     | next                        |
|-----------------|-------------------------------------------------------------|-----------------------------|
| waiting         | It is in no wave yet.                                       | draining, left_out, skipped |
| draining        | Its guests move away, or stop.                              | ready, skipped              |
| ready           | Its worker has confirmed that no domain runs.               | returning, skipped          |
| returning       | The tool has called `done`; sample and worker are awaited.  | finished, skipped           |
| finished        | It has its former scheduling, and its stopped guests start. |                             |
| left_out        | It has a guest that can neither move nor be stopped.        |                             |
| skipped         | The operator has taken it out.                              |                             |
"""

from enum import StrEnum
from typing import Final


class MaintenanceState(StrEnum):
    WAITING = "waiting"
    DRAINING = "draining"
    READY = "ready"
    RETURNING = "returning"
    FINISHED = "finished"
    LEFT_OUT = "left_out"
    SKIPPED = "skipped"


# Such a node may be down on purpose. One that still drains has guests, so its loss is an outage.
IN_MAINTENANCE: Final = (MaintenanceState.READY, MaintenanceState.RETURNING)
