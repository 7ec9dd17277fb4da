"""Data disks as requests name them."""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict
from typing import Annotated, Any, Final, Self

from pydantic import AfterValidator, BeforeValidator, Field

from fleet.model.base.json_schemas import without_default
from fleet.model.body_problems import StrictModel
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.input_errors import shown
from fleet.model.storage import storage_pools

DATA_DISKS_MAX: Final = 8
SIZE_GB_MAX: Final = 2**20  # 1 PiB; a qcow2 with the default cluster size ends at 2 PiB
NAME_PATTERN: Final = "[a-z0-9-]{1,20}"  # virtio cuts a serial after 20 characters


def parse_disk_name(name: str) -> str:
    if not re.fullmatch(NAME_PATTERN, name):
        raise ValueError(f"{shown(name)} is not a disk's name: it must be 1 to 20 of a-z, 0-9 and '-'")
    if name == ROOT:
        raise ValueError(f"{ROOT} is the name of the root disk; choose another one")
    return name


def _pool_name(name: str) -> str:
    if not storage_pools.is_pool_name(name):
        raise ValueError(f"{shown(name)} is not a pool's name: it must be {storage_pools.NAME_SYNTAX}")
    return name


DiskName = Annotated[str, AfterValidator(parse_disk_name)]
DiskSize = Annotated[int, Field(ge=1, le=SIZE_GB_MAX)]
PoolName = Annotated[str, AfterValidator(_pool_name)]


class DataDisk(StrictModel):
    """A further disk. The guest finds it at `/dev/disk/by-id/virtio-NAME`."""

    name: DiskName
    size_gb: DiskSize = Field(
        default=0, description="May be left out for a disk of the request's snapshot", json_schema_extra=without_default
    )
    pool: PoolName = Field(
        default=DEFAULT_POOL,
        description="If left out: the cluster's `NEW_DISKS_POOL`",
        json_schema_extra=without_default,
    )
    snapshot: bool = Field(default=True, description="False: snapshots leave it out")

    @property
    def disk(self) -> Disk:
        return Disk(self.name, self.size_gb, self.pool, self.snapshot)

    def with_pool(self, new_disks_pool: str) -> Self:
        """A disk that names its pool stays as it is."""
        return self if "pool" in self.model_fields_set else self.model_copy(update={"pool": new_disks_pool})


def as_requested(disks: Iterable[Disk]) -> list[DataDisk]:
    return [DataDisk.model_construct(**asdict(disk)) for disk in disks]


def as_stored(disks: Iterable[Disk]) -> list[dict[str, Any]]:
    """Return the `data_disks` of a stored request."""
    return [disk.model_dump(exclude_defaults=True) for disk in as_requested(disks)]


def _few_enough(disks: object) -> object:
    if isinstance(disks, list) and len(disks) > DATA_DISKS_MAX:
        raise ValueError(f"an instance has at most {DATA_DISKS_MAX} data disks, not {len(disks)}")
    return disks


def _named_once(disks: list[DataDisk]) -> list[DataDisk]:
    for name, count in Counter(disk.name for disk in disks).items():
        if count > 1:
            raise ValueError(f"the name {name} is used twice")
    return disks


DataDisks = Annotated[
    list[DataDisk], Field(max_length=DATA_DISKS_MAX), BeforeValidator(_few_enough), AfterValidator(_named_once)
]
