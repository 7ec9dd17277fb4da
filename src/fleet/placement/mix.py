"""The mix: a few shapes with weights that stand for the recent requests. It is a part of the cluster view."""

from typing import Final, NamedTuple, TypeAlias

from fleet.model.hardware.gpu_inventory import GpuRequest
from fleet.model.request import PlacementRequest

SHAPES_MAX: Final = 36  # bounds the time of a decision
WEIGHT_MAX: Final = 2**40


class Shape(NamedTuple):
    """What a request takes from a node. Without vCPUs and memory, it stands for all demand for one kind of GPU."""

    cpus: int = 0
    memory_mb: int = 0
    disk_gb: int = 0  # of all disks in the pool `default`
    gpus: int = 0
    gpu_kind: str = ""
    gpu_profile: str = ""

    @classmethod
    def of(cls, request: PlacementRequest) -> "Shape":
        shape = cls(**{name: getattr(request, name) for name in cls._fields})
        return shape._replace(disk_gb=request.amounts().disk_gb)

    @property
    def gpu_request(self) -> GpuRequest:
        return GpuRequest(self.gpus, self.gpu_kind, self.gpu_profile)

    def __str__(self) -> str:
        kind = " ".join(filter(None, (self.gpu_kind, self.gpu_profile)))
        if not self.cpus:
            return f"GPUs {kind}".strip()
        size = f"{self.cpus}x{self.memory_mb}x{self.disk_gb}"
        if not self.gpus:
            return size
        return f"{size}+{self.gpus}:{kind}" if kind else f"{size}+{self.gpus}"


Weighted: TypeAlias = list[tuple[Shape, int]]
Mix: TypeAlias = tuple[tuple[Shape, int], ...]
"""Shapes with their weights, which count only relative to each other."""
