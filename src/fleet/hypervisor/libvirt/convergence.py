"""Judging from libvirt's job statistics whether a migration gets closer to its end.

QEMU copies the disks first, and then the memory in passes. Each pass sends what the guest has changed during the
previous pass. So the remaining bytes fall to almost zero in every pass, even if the migration never converges.

| phase  | a new low is                                      |
|--------|---------------------------------------------------|
| disks  | fewer remaining bytes                             |
| memory | the smallest pass so far, and each step within it |
"""

from collections.abc import Mapping
from typing import Any, Final

from fleet.model.operations.copy_deadline import CopyDeadline
from fleet.model.operations.progress import ProgressReport, Remainder

SECONDS_PER_GIB: Final = 800  # of memory and copied disks


class Convergence:
    def __init__(self, now: float, size_gb: float, throttle_seconds: float) -> None:
        self.deadline = CopyDeadline(now, SECONDS_PER_GIB * max(1.0, size_gb))
        self._throttle_seconds = throttle_seconds
        self._throttle_percent = 0
        self._unthrottled_at = now
        self._pass_number: int | None = None
        self._pass_bytes = 0
        self._disk_bytes = 0

    def observe(self, job: Mapping[str, Any], now: float) -> ProgressReport:
        remainder = self._remainder(job)
        self.deadline.observe(remainder, now)
        self._throttle_percent = job.get("auto_converge_throttle", 0)
        if not self._throttle_percent:
            self._unthrottled_at = now
        total = job.get("data_total", 0)
        copied = total - job.get("data_remaining", total)
        percent = copied * 100 // total if total else None
        return ProgressReport("copying", percent, remainder, throttle_percent=self._throttle_percent)

    def problem(self, now: float, pause_seconds: float = 0) -> str | None:
        """Return why the migration must fail. QEMU reports no progress during the pause, so that time is added."""
        idle_seconds = now - self.deadline.advanced_at
        throttled_seconds = min(idle_seconds, now - self._unthrottled_at)
        if self._throttle_percent and throttled_seconds > self._throttle_seconds + pause_seconds:
            return (
                "the guest changes its memory faster than it is copied: throttling it by up to "
                f"{self._throttle_percent} % brought no progress for {throttled_seconds:.0f} s, so it stays on its "
                "node; the admin can migrate it again, and then run `fleet operation finish`"
            )
        if now > self.deadline.ends_at + pause_seconds:
            return f"the copy has made no progress for {idle_seconds:.0f} s, so the guest stays on its node"
        return None

    def _remainder(self, job: Mapping[str, Any]) -> Remainder:
        """Its first figure is the number of phases that follow."""
        if not job.get("memory_total"):
            return self._disk_remainder(job)
        number = job.get("memory_iteration", 0)
        if self._pass_number is None:  # a restarted worker may see only the end of this pass
            self._pass_bytes = job["memory_total"]
        elif number != self._pass_number:
            self._pass_bytes = job["memory_remaining"]
        self._pass_number = number
        return (0, self._pass_bytes, job["memory_remaining"])

    def _disk_remainder(self, job: Mapping[str, Any]) -> Remainder:
        """A small disk can be done before a large disk has joined the total, so the count begins again then.

        A busy guest cannot do that for ever: the backlog must double each time, and the disks' size limits it.
        """
        if not job.get("data_total"):
            return ()
        if job["data_remaining"] > 2 * self._disk_bytes:
            self._disk_bytes = job["data_remaining"]
        return (1, -self._disk_bytes, job["data_remaining"])
