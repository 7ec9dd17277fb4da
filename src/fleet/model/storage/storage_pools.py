"""Storage pools as supplies (docs/adr/0041). The pool `default` is none: it has the node's disk counter."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from fleet.model.capacity import capacity
from fleet.model.capacity.resources import POOL_PREFIX
from fleet.model.capacity.supply import Holding, Need, Supply
from fleet.model.disks import DEFAULT_POOL, Disk, gb_by_pool, with_root
from fleet.model.spelling import did_you_mean, nearest

METRIC: Final = "storage_pools"  # a `PoolSample` for each further pool, by name
POOLS_MAX: Final = 16  # further pools of one node
NAME_PATTERN: Final = "[a-z0-9][a-z0-9-]{0,31}"
NAME_SYNTAX: Final = "1 to 32 of a-z, 0-9 and '-', starting with a letter or digit"
_COUNTER_PREFIX: Final = "storage/"


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolSample:
    """What a node has measured of one pool. A figure that is None is unknown."""

    storage: str = ""  # the name of a shared storage
    offline: str = ""  # the cause
    total_gb: int | None = None
    free_gb: int | None = None
    foreign_gb: int | None = None
    reservation_gb: float = 0
    identity: str = ""  # equal on the nodes that share the pool; empty if unknown, or if its kind has none
    client_addresses: Sequence[str] = ()  # the storage must block these to fence the node
    devices: str = ""  # those of its cluster that hold it; see `pool_identity.py`
    has_declared_total: bool = False
    is_full: bool = False  # writes wait for room
    is_nearly_full: bool = False  # its cluster says so; the room that is left is for the disks that exist
    has_undeletable: bool = False  # a leftover of that origin

    @property
    def counter(self) -> str:
        """The `shared` of its supply."""
        return self.storage and _COUNTER_PREFIX + self.storage

    def limit_gb(self, ratio: Decimal, used_gb: int = 0) -> int | None:
        """`used_gb` is the value of its counter."""
        if self.offline:
            return 0
        takes_no_more = self.is_full or self.is_nearly_full
        if self.total_gb is None or self.foreign_gb is None:
            return used_gb if takes_no_more else None
        reservation_gb = Decimal(f"{self.reservation_gb:.3f}")
        limit_gb = capacity.limit_disk_gb(self.total_gb, reservation_gb, self.foreign_gb, ratio)
        if self.identity and self.free_gb is not None:  # a full cluster stalls the guests of all nodes
            return capacity.braked_limit_gb(limit_gb, used_gb, 0 if takes_no_more else self.free_gb, reservation_gb)
        return limit_gb


def pools_in(metrics: Mapping[str, Any]) -> dict[str, PoolSample]:
    """Read the pools of a sample. The API accepts unknown fields, so they are left out here."""
    reported = metrics.get(METRIC)
    if not isinstance(reported, Mapping):
        return {}
    return {
        name: PoolSample(**{field: fields[field] for field in PoolSample.__slots__ if field in fields})
        for name, fields in reported.items()
    }


def is_pool_name(text: str) -> bool:
    return re.fullmatch(NAME_PATTERN, text) is not None


def resource_name(pool: str) -> str:
    return POOL_PREFIX + pool


def pool_of(resource: str) -> str | None:
    return resource.removeprefix(POOL_PREFIX) if resource.startswith(POOL_PREFIX) else None


def storage_of(item: Supply | Holding) -> str:
    return item.shared.removeprefix(_COUNTER_PREFIX)


def needs_of(disks: Iterable[Disk]) -> tuple[Need, ...]:
    sums = sorted(gb_by_pool(disks).items())
    return tuple(Need(resource_name(pool), size_gb) for pool, size_gb in sums if pool != DEFAULT_POOL)


@lru_cache(maxsize=1024)
def needs_of_root(size_gb: int, pool: str) -> tuple[Need, ...]:
    """One create asks for this many times."""
    return needs_of(with_root(size_gb, pool=pool))


def shared_pools(holdings: Iterable[Holding], elsewhere: Iterable[Supply | Holding]) -> frozenset[str]:
    """Return the further pools of a charge that are the same storage on another node, online or not."""
    there = {(item.name, item.shared) for item in elsewhere if item.shared}
    pools = (pool_of(holding.name) for holding in holdings if (holding.name, holding.shared) in there)
    return frozenset(filter(None, pools))


def unknown_pool(pool: str, resources: Iterable[str]) -> str:
    """`resources` are the names of all that nodes declare."""
    known = [DEFAULT_POOL, *sorted(set(filter(None, map(pool_of, resources))))]
    advice = did_you_mean(nearest(pool, known)) or f"; the pools are {', '.join(known)}"
    return f"no node has a storage pool called {pool}{advice}"
