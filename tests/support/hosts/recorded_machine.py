"""A machine whose facts are given, for the tests of node samples."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import TypeVar

from fleet.measure import Reservations
from fleet.measure.facts import CpuCounts, FilesystemFacts, HybridCpus, MemoryFacts
from fleet.model.base.units import GIB, MIB

T = TypeVar("T")
RESERVED = Reservations(ram_gb=Decimal("2.0"), cpu_threads=2, disk_gb=Decimal("20.0"))


def a_filesystem(available_gb: int, *, total_gb: int = 1000, device: str = "d") -> FilesystemFacts:
    return FilesystemFacts(
        device=device,
        total_bytes=total_gb * GIB,
        available_bytes=available_gb * GIB,
    )


@dataclass
class RecordedMachine:
    cpus: CpuCounts | Exception = field(default_factory=lambda: CpuCounts(threads=16, cores=8))
    hybrid: HybridCpus | None = None
    loads: tuple[float, float, float] | Exception = (0.5, 0.25, 0.12345)
    mem: MemoryFacts | Exception = field(
        default_factory=lambda: MemoryFacts(total_bytes=65536 * MIB, available_bytes=60000 * MIB)
    )
    swap: int | Exception = 8 * GIB
    ksm_saved: int | Exception = 600 * MIB
    filesystems: Mapping[str, FilesystemFacts] = field(
        default_factory=lambda: {"/i": a_filesystem(500), "/b": a_filesystem(500)}
    )
    busy: Mapping[str, int] | Exception = field(default_factory=lambda: {"sda": 1000})
    now: float = 100.0

    def monotonic(self) -> float:
        return self.now

    def cpu_counts(self) -> CpuCounts:
        return _return_or_raise(self.cpus)

    def hybrid_cpus(self) -> HybridCpus | None:
        return self.hybrid

    def load(self) -> tuple[float, float, float]:
        return _return_or_raise(self.loads)

    def memory(self) -> MemoryFacts:
        return _return_or_raise(self.mem)

    def swap_bytes(self) -> int:
        return _return_or_raise(self.swap)

    def ksm_saved_bytes(self) -> int:
        return _return_or_raise(self.ksm_saved)

    def filesystem(self, path: str) -> FilesystemFacts:
        if path not in self.filesystems:
            raise FileNotFoundError(2, "No such file or directory", path)
        return self.filesystems[path]

    def is_spindle(self, disk: str) -> bool:
        return disk.startswith("sd")

    def disk_busy_ms(self) -> Mapping[str, int]:
        return _return_or_raise(self.busy)


def _return_or_raise(answer: T | Exception) -> T:
    if isinstance(answer, Exception):
        raise answer
    return answer
