"""What a host says about itself: a node in its sample, and a control host in its reconciler's report.

A healthy host sends only its clock, so that a search for the other names finds the few hosts that need a look.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from fleet.model.nodes.figures import whole_or_none

CLOCK: Final = "host_clock_seconds"  # since 1970, when the measuring began
DISK_PATH: Final = "system_disk_path"  # this and the next: of the fullest file system, if it has little room
DISK_FREE_PERCENT: Final = "system_disk_free_percent"
SECURITY_UPDATES: Final = "security_updates"  # the number of packages
UPDATES_UNCOUNTED: Final = "security_updates_uncounted"  # true until the first count after the daemon's start

# A sample is dated when it is stored, so a slow request looks like a clock that is behind.
SKEW_SECONDS: Final = 10
SKEW_ENDS_SECONDS: Final = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class HostHealth:
    name: str
    skew_seconds: float | None  # its distance from the ledger's clock
    disk_path: str
    disk_free_percent: int | None
    has_security_updates: bool
    are_updates_uncounted: bool


def health_of(name: str, metrics: Mapping[str, Any], measured_at_us: int) -> HostHealth:
    """`measured_at_us` is by the ledger's clock. A sample may have none of the metrics."""
    clock_seconds = whole_or_none(metrics.get(CLOCK))
    return HostHealth(
        name=name,
        skew_seconds=None if clock_seconds is None else abs(clock_seconds - measured_at_us / 1_000_000),
        disk_path=str(metrics.get(DISK_PATH, "/")),
        disk_free_percent=whole_or_none(metrics.get(DISK_FREE_PERCENT)),
        has_security_updates=bool(whole_or_none(metrics.get(SECURITY_UPDATES))),
        are_updates_uncounted=metrics.get(UPDATES_UNCOUNTED) is True,
    )
