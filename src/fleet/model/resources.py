"""Amounts of resources: `cpus` are vCPUs, `memory_mb` MiB, `disk_gb` GiB, `instances` slots."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

DIMENSIONS = ("cpus", "memory_mb", "disk_gb", "instances")  # in the order in which refusals list them

CLUSTER_DIMENSIONS = ("cpus", "memory_mb", "disk_gb")  # claims and the cluster have no slots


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
