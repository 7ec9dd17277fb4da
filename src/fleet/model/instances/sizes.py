"""The size of a guest, and how much of a resize it can take while it runs."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Self

from fleet.model.instances.stored_request import StoredRequest

MEMORY_STEP_MB: Final = 128  # Linux ignores an added memory module of any other multiple
MAX_CPUS_MAX: Final = 255
MAX_MEMORY_MB_MAX: Final = 512 * 1024  # with its slots, this fits the 40 address bits of QEMU's default CPU


class Size(NamedTuple):
    cpus: int
    memory_mb: int  # without overhead
    disk_gb: int


class GuestSizes(NamedTuple):
    current: Size
    target: Size  # the size after its next start

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> Self:
        return cls(Size(**stored["current"]), Size(**stored["target"]))

    def as_json(self) -> dict[str, Any]:
        return {"current": self.current._asdict(), "target": self.target._asdict()}

    @property
    def is_pending(self) -> bool:
        return self.current != self.target

    @property
    def of_new_domain(self) -> Size:
        """The size of a domain that is made for this disk, or for its copy. Only a resize grows a disk."""
        return self.target._replace(disk_gb=self.current.disk_gb)

    @property
    def charged(self) -> Size:
        """The target, plus what the guest has not given back. Surplus vCPUs are throttled instead of charged."""
        return larger(self.current, self.target)._replace(cpus=self.target.cpus)


def larger(one: Size, other: Size) -> Size:
    return Size(*map(max, one, other))


def smaller(one: Size, other: Size) -> Size:
    return Size(*map(min, one, other))


def live_size(current: Size, target: Size, request: StoredRequest, *, simulated: bool = False) -> Size:
    """Return how close to `target` a running guest surely gets. `request` is its create request, which has the maxima.

    A real guest shrinks only if it cooperates, which its node finds out by trying.
    """

    def reached(now: int, wanted: int, maximum: int, step: int) -> int:
        if wanted < now:
            return wanted if simulated else now
        return wanted - (wanted - now) % step if wanted <= maximum else now

    step_mb = 1 if simulated else MEMORY_STEP_MB
    return Size(
        reached(current.cpus, target.cpus, request.get("max_cpus", 0), 1),
        reached(current.memory_mb, target.memory_mb, request.get("max_memory_mb", 0), step_mb),
        max(current.disk_gb, target.disk_gb),
    )


def applies(sizes: GuestSizes, *, running: bool) -> str:
    """Return when the guest sees all of its new size."""
    return "live" if running and not sizes.is_pending else "next_start"
