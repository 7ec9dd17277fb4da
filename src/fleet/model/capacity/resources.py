"""Amounts of resources: `cpus` are vCPUs, `memory_mb` MiB, `disk_gb` GiB, `instances` slots."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

AMOUNT_MAX = 2**40  # far above any machine, far below an overflow of 64-bit sums


class Dimension(NamedTuple):
    noun: str  # as in "not enough memory"
    unit: str  # as in "512 MiB of memory"
    is_claimed: bool = True  # claims and the cluster count it too


# The four columns of a node's row, in the order in which refusals list them. `capacity.node_limits` has their formulas.
COLUMNS = {
    "cpus": Dimension("vCPUs", "vCPUs"),
    "memory_mb": Dimension("memory", "MiB of memory"),
    "disk_gb": Dimension("disk", "GiB of disk"),
    "instances": Dimension("slots", "slots", is_claimed=False),
}
DIMENSIONS = tuple(COLUMNS)
CLUSTER_DIMENSIONS = tuple(name for name, dimension in COLUMNS.items() if dimension.is_claimed)
EXCLUSIVE_DIMENSIONS = ("cpus", "memory_mb")  # a guest can have these outside the counters of its node

# The built-in supplies. `model/hardware/hardware.py` describes them.
CORES = "dedicated-cpus"
HUGE_PAGES = "huge-pages-mb"
CELL_MEMORY = "cell-memory-mb"
CELL_RESERVE = "cell/reserve-mb"
CELL_VCPUS = "cell/vcpus"
LOCKED_MEMORY = "locked-memory-mb"
POOL_PREFIX = "pool/"  # before the name of a storage pool; no custom resource has a slash

_WORDS = COLUMNS | {
    "gpus": Dimension("GPUs", "GPUs", is_claimed=False),
    CORES: Dimension("dedicated threads", "dedicated threads", is_claimed=False),
    HUGE_PAGES: Dimension("huge pages", "MiB of huge pages", is_claimed=False),
    CELL_MEMORY: Dimension("memory in one cell", "MiB of memory in one cell", is_claimed=False),
    LOCKED_MEMORY: Dimension("lockable memory", "MiB of lockable memory", is_claimed=False),
}


def noun_of(resource: str) -> str:
    """A custom resource is called by its name."""
    if resource.startswith(POOL_PREFIX):
        return f"disk in pool {resource.removeprefix(POOL_PREFIX)}"
    return _WORDS[resource].noun if resource in _WORDS else resource


def amount_text(amount: int, resource: str, gpu_profile: str = "") -> str:
    """Return `512 MiB of memory`, `1 vCPU` or `2 licence`. The name of a custom resource has no plural."""
    if resource.startswith(POOL_PREFIX):
        return f"{amount} GiB of {noun_of(resource)}"
    if resource not in _WORDS:
        return f"{amount} {resource}"
    unit = "slices" if resource == "gpus" and gpu_profile else _WORDS[resource].unit
    return f"{amount} {unit.removesuffix('s') if amount == 1 else unit}"


@dataclass(frozen=True, slots=True)
class Amounts:
    cpus: int = 0
    memory_mb: int = 0
    disk_gb: int = 0
    instances: int = 0

    def __add__(self, other: Amounts) -> Amounts:
        return Amounts(
            self.cpus + other.cpus,
            self.memory_mb + other.memory_mb,
            self.disk_gb + other.disk_gb,
            self.instances + other.instances,
        )

    def __sub__(self, other: Amounts) -> Amounts:
        return self + -other

    def __neg__(self) -> Amounts:
        return Amounts(-self.cpus, -self.memory_mb, -self.disk_gb, -self.instances)

    def at_least(self, other: Amounts) -> Amounts:
        return self + (other - self).floored()

    def floored(self) -> Amounts:
        return Amounts(max(0, self.cpus), max(0, self.memory_mb), max(0, self.disk_gb), max(0, self.instances))

    def as_dict(self) -> dict[str, int]:
        return {name: getattr(self, name) for name in DIMENSIONS}


@dataclass(frozen=True, slots=True)
class Limits:
    """None means unlimited."""

    cpus: int | None
    memory_mb: int | None
    disk_gb: int | None
    instances: int | None = None

    def as_dict(self) -> dict[str, int | None]:
        return {name: getattr(self, name) for name in DIMENSIONS}


@dataclass(frozen=True, slots=True)
class DimensionFigure:
    """One dimension of a guard. `used` excludes the request.

    For `demand`, `used` is `cpu_load_1 + expected_demand`: a large first term means a busy node, a large second term
    an estimate that is too high. The request is not part of that comparison.
    """

    dimension: str
    limit: float | None
    used: float
    requested: float
    exceeded: bool
    shortfall: float
    cpu_load_1: float | None = None
    expected_demand: float | None = None

    @classmethod
    def of(cls, dimension: str, *, limit: int | None, used: int, requested: int, checked: bool = True) -> Self:
        """`checked` is false if the guard skips the dimension because the request adds nothing to it."""
        over = 0 if limit is None or not checked else max(0, used + requested - limit)
        return cls(dimension, limit, used, requested, exceeded=over > 0, shortfall=over)

    @classmethod
    def read(cls, form: Mapping[str, Any]) -> Self:
        return cls(**form)

    def as_dict(self) -> dict[str, object]:
        values = {name: getattr(self, name) for name in self.__slots__}
        return {name: value for name, value in values.items() if value is not None or name == "limit"}


def figures_of_added(
    limits: Mapping[str, int], used: Mapping[str, int], added: Mapping[str, int]
) -> tuple[DimensionFigure, ...]:
    """Compare the limited resources of which something is added."""
    return tuple(
        DimensionFigure.of(name, limit=limit, used=used.get(name, 0), requested=added[name])
        for name, limit in limits.items()
        if added.get(name, 0) > 0
    )
