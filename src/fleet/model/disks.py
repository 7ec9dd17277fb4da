"""The disks of an instance: its root disk first, then its data disks. Each is a file in one storage pool."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

ROOT: Final = "root"
DEFAULT_POOL: Final = "default"  # INSTANCES_PATH


@dataclass(frozen=True, slots=True)
class Disk:
    name: str
    size_gb: int
    pool: str = DEFAULT_POOL
    snapshot: bool = True  # False: snapshots leave it out


def with_root(disk_gb: int, data_disks: Iterable[Disk] = (), pool: str = DEFAULT_POOL) -> tuple[Disk, ...]:
    return (Disk(ROOT, disk_gb, pool), *data_disks)


def disks_of_request(request: Mapping[str, Any]) -> tuple[Disk, ...]:
    """Read a request as JSON. In that of an instance, the root disk still has the size of the create."""
    data_disks = disks_from_json(request.get("data_disks"))
    return with_root(request.get("disk_gb", 0), data_disks, request.get("pool", DEFAULT_POOL))


def pools_with_files(disks: Iterable[Disk]) -> tuple[str, ...]:
    """Return the pools in which a guest has files. `default` comes first: it has the seed, even without a disk."""
    return tuple(dict.fromkeys([DEFAULT_POOL, *(disk.pool for disk in disks)]))


def disks_from_json(entries: Iterable[Mapping[str, Any]] | None) -> tuple[Disk, ...]:
    return tuple(Disk(**entry) for entry in entries or ())


def gb_by_pool(disks: Iterable[Disk]) -> Counter[str]:
    sums: Counter[str] = Counter()
    for disk in disks:
        sums[disk.pool] += disk.size_gb
    return sums
