"""The setting NODE_STORAGE_POOLS: `bulk=/srv/bulk,fast=/mnt/fast@nfs-2,vms=rbd:vms:2T@ceph`."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import combinations
from pathlib import PurePosixPath
from types import MappingProxyType
from typing import Final

from fleet.model.capacity.resources import AMOUNT_MAX
from fleet.model.disks import DEFAULT_POOL
from fleet.model.input_errors import shown
from fleet.model.scheduling.labels import LABEL_SYNTAX, is_label
from fleet.model.storage.storage_pools import NAME_SYNTAX, POOLS_MAX, is_pool_name

PATH_CHARACTERS_MAX: Final = 255
CEPH_SECRET_UUID: Final = "5f1ee7ce-9b0d-4c6a-8a57-3d2f0c1e7b42"  # noqa: S105 - it only names libvirt's secret
_RBD_PREFIX: Final = "rbd:"


@dataclass(frozen=True, slots=True)
class PoolLocation:
    path: str
    storage: str = ""  # its name, if nodes share it

    def __str__(self) -> str:
        if self.storage:
            return f"{self.path}@{self.storage}"
        return f"{self.path}/" if "@" in self.path else self.path


@dataclass(frozen=True, slots=True)
class RbdLocation:
    ceph_pool: str
    storage: str
    total_gb: int | None = None  # as the operator declares it

    @property
    def path(self) -> str:
        """For messages."""
        return _RBD_PREFIX + self.ceph_pool

    def __str__(self) -> str:
        total = "" if self.total_gb is None else f":{self.total_gb}G"
        return f"{self.path}{total}@{self.storage}"


Location = PoolLocation | RbdLocation


def parse_pools(text: str) -> Mapping[str, Location]:
    """Raises ValueError, whose text continues a sentence about the setting."""
    pools: dict[str, Location] = {}
    for entry in filter(str.strip, text.split(",")):
        name, equals, location = (part.strip() for part in entry.partition("="))
        if not equals:
            raise ValueError(f"has the entry {shown(name)}, which is not NAME=FOLDER or NAME=rbd:POOL@STORAGE")
        if problem := name_problem(name):
            raise ValueError(problem)
        if name in pools:
            raise ValueError(f"names the pool {name} twice")
        pools[name] = _parse_location(name, location)
    if len(pools) > POOLS_MAX:
        raise ValueError("has too many pools")
    if problem := overlap(pools):
        raise ValueError(problem)
    return MappingProxyType(pools)


def name_problem(name: str) -> str | None:
    if name == DEFAULT_POOL:
        return f"names the pool {DEFAULT_POOL}, which is INSTANCES_PATH"
    return None if is_pool_name(name) else f"has the pool name {shown(name)}, which is not {NAME_SYNTAX}"


def _parse_location(pool: str, text: str) -> Location:
    """An `@` that a `/` follows belongs to the path, as in the names of btrfs subvolumes."""
    path = text
    storage = ""
    if re.search(r"[\s;][\w-]+\s*=\s*(/|rbd:)", text):
        raise ValueError(f"lacks a comma after the pool {pool}")
    if "@" in text.rpartition("/")[2]:
        path, _, storage = (part.strip() for part in text.rpartition("@"))
        if not is_label(storage):
            raise ValueError(f"gives {pool} the storage name {shown(storage)}, which is not {LABEL_SYNTAX}")
    if path.startswith(_RBD_PREFIX):
        return _parse_rbd(pool, path.removeprefix(_RBD_PREFIX), storage)
    folder = PurePosixPath("/", path.lstrip("/"))
    if not path.startswith("/") or ".." in folder.parts or not path.isprintable():
        raise ValueError(f"gives {pool} the folder {shown(path)}, which is not an absolute path without '..'")
    if len(path) > PATH_CHARACTERS_MAX:
        raise ValueError(f"gives {pool} a path of more than {PATH_CHARACTERS_MAX} characters")
    return PoolLocation(str(folder), storage)


def _parse_rbd(pool: str, text: str, storage: str) -> RbdLocation:
    ceph_pool, colon, total = text.partition(":")
    if not re.fullmatch(r"\w[\w.-]{0,99}", ceph_pool, re.ASCII):
        syntax = "1 to 100 letters, digits, '_', '.' and '-', without a namespace"
        raise ValueError(f"gives {pool} the Ceph pool {shown(ceph_pool)}, which is not {syntax}")
    if not storage:
        raise ValueError(f"gives {pool} no storage name; write {pool}=rbd:{ceph_pool}@STORAGE, the same on all nodes")
    if not colon:
        return RbdLocation(ceph_pool, storage)
    size = re.fullmatch("([1-9][0-9]{0,11})([GT])", total)
    if size is None:
        raise ValueError(f"gives {pool} the total {shown(total)}, which is not a size such as 2000G or 2T")
    total_gb = int(size[1]) * {"G": 1, "T": 1024}[size[2]]
    if total_gb > AMOUNT_MAX:
        raise ValueError(f"gives {pool} a total of more than {AMOUNT_MAX}G")
    return RbdLocation(ceph_pool, storage, total_gb)


def overlap(pools: Mapping[str, Location]) -> str | None:
    """Say which two pools have a folder, a Ceph pool or a storage in common. Their space would count twice."""
    for (first_name, first), (second_name, second) in combinations(pools.items(), 2):
        both = f"{first_name} and {second_name}"
        if isinstance(first, PoolLocation) and isinstance(second, PoolLocation):
            outer, inner = sorted((PurePosixPath(first.path), PurePosixPath(second.path)))
            if outer == inner:
                return f"gives {both} the same folder, {outer}"
            if inner.is_relative_to(outer):
                return f"nests the folders of {both}: {inner} is inside {outer}"
        if isinstance(first, RbdLocation) and isinstance(second, RbdLocation) and first.ceph_pool == second.ceph_pool:
            return f"gives {both} the same Ceph pool, {first.ceph_pool}"
        if first.storage and first.storage == second.storage:
            return f"gives {both} the same storage, {first.storage}"
    return None


def overlap_with_default(pools: Mapping[str, Location], default: PoolLocation) -> str | None:
    return overlap({f"{DEFAULT_POOL} (INSTANCES_PATH, NODE_STORAGE)": default, **pools})
