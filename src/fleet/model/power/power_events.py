"""The events that say why a guest runs or is off. Only they tell a requested stop from a guest's own power-off."""

from typing import Final

from fleet.model.domains.domain import StopCause

START_REQUESTED: Final = "instance start requested"
STARTED: Final = "instance started"
STOPPED: Final = "instance stopped"
REBOOTED: Final = "instance rebooted"
STARTED_ON_NODE: Final = "guest was started on its node"
PAUSED: Final = "guest was paused"
STOPPED_BY: Final = {
    StopCause.GUEST: "guest powered itself off",
    StopCause.FORCED: "guest was stopped on its node",
    StopCause.CRASHED: "guest crashed",
    StopCause.PANICKED: "guest kernel panicked",
}
OOM_KILLED: Final = "guest was killed because its node ran out of memory"
FAILED_BEFORE_LOSS: Final = "guest had failed before its node was lost"
UNREQUESTED_STOPS: Final = (*STOPPED_BY.values(), OOM_KILLED, FAILED_BEFORE_LOSS)
ALL: Final = (STARTED, STOPPED, REBOOTED, STARTED_ON_NODE, *UNREQUESTED_STOPS)
