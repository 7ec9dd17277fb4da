"""The events that say why a guest runs or is off. Only they tell a requested stop from a guest's own power-off."""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.model.domain import StopCause

STARTED: Final = "instance started"
STOPPED: Final = "instance stopped"
REBOOTED: Final = "instance rebooted"
STARTED_ON_NODE: Final = "guest was started on its node"
STOPPED_BY: Final = {
    StopCause.GUEST: "guest powered itself off",
    StopCause.FORCED: "guest was stopped on its node",
    StopCause.CRASHED: "guest crashed",
    StopCause.PANICKED: "guest kernel panicked",
}
OOM_KILLED: Final = "guest was killed because its node ran out of memory"
_UNREQUESTED_STOPS: Final = (*STOPPED_BY.values(), OOM_KILLED)
_ALL: Final = (STARTED, STOPPED, REBOOTED, STARTED_ON_NODE, *_UNREQUESTED_STOPS)


def unrequested_stop(db: Database, uuid: str) -> str | None:
    """Return why a stopped guest is off without a request. None also once retention has deleted the event."""
    message = events.latest_message(db, "instance", uuid, among=_ALL)
    return message if message in _UNREQUESTED_STOPS else None
