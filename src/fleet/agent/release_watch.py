"""Whether a guest that arrives paused could be resumed (`hypervisor/libvirt/guest/arrival.py`).

That takes the API, the database, Redis and the destination's worker. If a copy ended during an outage of one of them,
the guest would stay paused until the outage ends. So the source gives the copy up, and the guest keeps running there.
"""

from typing import Final

from fleet.agent.attempt import OperationAttempt
from fleet.model.errors import FencedOff, Forbidden, Unavailable, WorkerUnavailable
from fleet.services.operations import migrate
from fleet.telemetry import get_logger

PAUSE_SECONDS: Final = 1.0  # between two pings
FIRST_TRIES: Final = 15  # before the copy, there is time to outlast the restart of a daemon
LATER_TRIES: Final = 2
UNREACHABLE: Final = (
    "the destination's worker was out of reach, and could not have resumed the guest; "
    "the guest stays on its node, so migrate it again"
)

_log = get_logger(__name__)


class ReleaseWatch:
    def __init__(self, attempt: OperationAttempt) -> None:
        self.has_failed = False
        self._attempt = attempt
        self._pinged_at: float | None = None

    def must_give_up(self) -> bool:
        clock = self._attempt.worker.monotonic
        is_due = self._pinged_at is None or clock() - self._pinged_at >= PAUSE_SECONDS
        if is_due and not self.has_failed:
            self.has_failed = not self._answers(FIRST_TRIES if self._pinged_at is None else LATER_TRIES)
            self._pinged_at = clock()
        return self.has_failed

    def _answers(self, tries: int) -> bool:
        attempt = self._attempt
        deadline = attempt.worker.monotonic() + tries * PAUSE_SECONDS
        for number in range(tries):
            if number:
                attempt.worker.sleep(PAUSE_SECONDS)
            try:
                attempt.control.call(migrate.ping_destination, attempt.leased)
                return True
            except (FencedOff, Forbidden):  # the copy belongs to a later attempt, or a cancel ends it
                return True
            except (Unavailable, WorkerUnavailable) as error:
                _log.warning("migration.destination_silent", instance_id=attempt.instance_uuid, reason=error.detail)
            if number and attempt.worker.monotonic() >= deadline:  # a host that hangs makes each try slow
                break
        return False
