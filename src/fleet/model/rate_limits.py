"""How fast a guest may use its disks and networks. A limit of 0 is none."""

from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Any, Final, NamedTuple, Self

from pydantic import Field

from fleet.model.base.json_schemas import without_default
from fleet.model.errors import Conflict
from fleet.model.input_errors import invalid
from fleet.model.nodes.features import Feature, lacking_in_words

DISK_IOPS_MAX: Final = 10_000_000
DISK_RATE_MB_MAX: Final = 1024**2
NETWORK_RATE_MB_MAX: Final = 3072  # tc holds the burst of one second in 32 bits


def _limit(most: int, meaning: str) -> Any:
    return Field(ge=0, le=most, description=f"{meaning}; 0: no limit", json_schema_extra=without_default)


DiskIops = Annotated[int, _limit(DISK_IOPS_MAX, "Reads plus writes a second, over all disks of a guest")]
DiskRate = Annotated[int, _limit(DISK_RATE_MB_MAX, "MiB/s read plus written, over all disks of a guest")]
NetworkRate = Annotated[int, _limit(NETWORK_RATE_MB_MAX, "MiB/s for each interface and direction")]


class RateLimits(NamedTuple):
    disk_iops: int = 0
    disk_rate_mb: int = 0
    network_rate_mb: int = 0

    @classmethod
    def of(cls, request: Mapping[str, Any]) -> Self:
        return cls(*(request.get(name, 0) for name in cls._fields))

    @property
    def on_disks(self) -> bool:
        return bool(self.disk_iops or self.disk_rate_mb)


LIMIT_FIELDS: Final = RateLimits._fields


def unlimitable(wanted: Sequence[str], offered: Sequence[str], user_networks: Collection[str]) -> list[str]:
    """Return the guest's `user` networks on a node. libvirt would ignore a rate there."""
    return [name for name in wanted or offered[:1] if name in user_networks]


def user_network_problem(name: str) -> str:
    return (
        f"{name} is a `user` network, whose rate cannot be limited; use a bridge or a libvirt network, "
        "or no network rate (a new guest also gets one from `fleet namespace ceilings`)"
    )


def require_enforceable(request: Mapping[str, Any], worker: Mapping[str, Any] | None, present: str = "") -> None:
    """Check a stored request against a worker's report. A node without one is simulated, or has no guests yet.

    A guest that names no network stays on its `present` one when the node gets another default.
    """
    if worker is None:
        return
    limits = RateLimits.of(request)
    offered = worker.get("networks", ())
    wanted = request.get("networks", ())
    if not wanted and present in offered:
        wanted = [present]
    names = unlimitable(wanted, offered, worker.get("user_networks", ()))
    if limits.network_rate_mb and names:
        raise invalid("network_rate_mb", user_network_problem(names[0]))
    feature = Feature.NETWORK_LIMITS
    if limits.network_rate_mb and feature not in worker.get("features", ()):
        raise Conflict(f"the instance's node lacks {lacking_in_words([feature])}", feature=str(feature))
