"""What happens between two steps of a snapshot's copy: progress, the check for a cancel, and the rate limit."""

from collections.abc import Iterable
from typing import Final

from fleet.agent.engine.attempt import OperationAttempt
from fleet.disk_stream.copy import ReadableDisk, Step
from fleet.model.base.units import MIB
from fleet.model.domains.driver_errors import raise_if_cancelled
from fleet.model.operations.progress import ProgressReport

BURST_SECONDS: Final = 1.0  # of unused rate that a copy may catch up on


class CopyProgress:
    def __init__(
        self,
        attempt: OperationAttempt,
        disks: Iterable[ReadableDisk],
        rate_mb: int = 0,
        activity: str = "copying the disk",
    ) -> None:
        """A rate of 0 is no limit."""
        self._attempt = attempt
        self._activity = activity
        self._rate_mb = rate_mb
        self._total_bytes = sum(disk.size_bytes for disk in disks)
        self._finished_bytes = 0
        self._due_at = attempt.worker.monotonic()

    def advance(self, step: Step) -> None:
        done_bytes = self._finished_bytes + step.done_bytes
        self._attempt.progress(ProgressReport.of_bytes(self._activity, done_bytes, self._total_bytes))
        raise_if_cancelled(self._attempt.cancelled)
        if self._rate_mb and step.data_bytes:
            worker = self._attempt.worker
            now = worker.monotonic()
            self._due_at = max(self._due_at, now - BURST_SECONDS) + step.data_bytes / (self._rate_mb * MIB)
            if self._due_at > now:
                worker.sleep(self._due_at - now)

    def disk_done(self, disk: ReadableDisk) -> None:
        self._finished_bytes += disk.size_bytes
