"""What a reconciler has read of a node's power in one outage. Nothing is stored, so a new leader reads again.

| readings                                   | conclusion                                                       |
|--------------------------------------------|------------------------------------------------------------------|
| off twice, 20 s apart, and not on between  | It stays off. A reboot can cut the power for a few seconds.      |
| on from the first reading                  | It hangs.                                                        |
| on after anything else                     | It may be booting. It hangs once it has been on for ten minutes. |
"""

from dataclasses import dataclass, replace
from typing import Final, Self

from fleet.model.fencing.fencing import Power
from fleet.model.fencing.recovery_pace import NORMAL, Pace

OFF_SECONDS: Final = 20
BOOT_SECONDS: Final = 600
READS_ON_SECONDS: Final = 600  # a host counts as on for this long, since a live BMC also fails some reads
NEVER: Final = float("-inf")


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerReadings:
    """The times are those of a monotonic clock."""

    outage_at: int
    may_be_booting: bool = False  # if it reads as on next
    last: Power | None = None  # None also if no device has answered
    read_at: float = NEVER
    read_on_at: float = NEVER
    off_since: float | None = None
    on_since: float | None = None

    def after(self, power: Power | None, now: float) -> Self:
        read = replace(self, last=power, read_at=now, may_be_booting=True)
        if power is Power.OFF:
            return replace(read, off_since=now if self.off_since is None else self.off_since, on_since=None)
        if power is Power.ON:
            on_since = self.on_since
            if on_since is None:
                on_since = now if self.may_be_booting else NEVER
            return replace(read, read_on_at=now, off_since=None, on_since=on_since)
        return replace(read, on_since=None)  # it may have lost its power

    def is_due(self, now: float, pace: Pace) -> bool:
        """A silent device holds up all other fencings until its timeout, and a host can stay off for months."""
        seconds = pace.probe_seconds
        if self.last is None or self.stays_off:
            seconds = NORMAL.probe_seconds
        elif self.last is Power.OFF:
            seconds = min(seconds, OFF_SECONDS)
        return now - self.read_at >= seconds

    def reads_on(self, now: float) -> bool:
        return now - self.read_on_at < READS_ON_SECONDS

    @property
    def stays_off(self) -> bool:
        return self.last is Power.OFF and self.off_since is not None and self.read_at - self.off_since >= OFF_SECONDS

    @property
    def hangs(self) -> bool:
        return self.last is Power.ON and self.on_since is not None and self.read_at - self.on_since >= BOOT_SECONDS
