"""NUMA cells with their cores, memory and huge pages. A kernel without NUMA has the one cell 0."""

import re
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from fleet.model.hardware.cpu_list import parse_cpu_list
from fleet.model.hardware.hardware import Core
from fleet.sysfs.files import text_of

CPUS: Final = "sys/devices/system/cpu"
CELLS: Final = "sys/devices/system/node"
MEMORY: Final = "sys/kernel/mm"
SLOW_BELOW_PERCENT: Final = 85  # of the fastest CPU; cores of one kind differ by a few percent


class Cell(NamedTuple):
    number: int
    memory_mb: int  # with its huge pages
    cores: tuple[Core, ...]  # only the threads that are online


class CellPages(NamedTuple):
    """The huge pages of one size in one cell."""

    cell: int
    size_kb: int
    total: int  # without surplus pages, which the kernel dissolves when they become free
    used: int  # with them

    @property
    def free(self) -> int:
        return max(0, self.total - self.used)


def cpus_of(cells: Iterable[Cell]) -> frozenset[int]:
    return frozenset(cpu for cell in cells for core in cell.cores for cpu in core)


def reserved_mb(pools: Iterable[CellPages]) -> int:
    return sum(pool.size_kb * pool.total for pool in pools) // 1024


def read_online_cpus(root: Path) -> frozenset[int]:
    return _cpu_list(root / CPUS / "online")


def read_cells(root: Path) -> tuple[Cell, ...]:
    online = read_online_cpus(root)
    folders = _cell_folders(root)
    if not folders:
        return (Cell(0, _memory_mb(root / "proc/meminfo"), _cores(root, online)),)
    memory_mb = {number: _memory_mb(folder / "meminfo") for number, folder in folders.items()}
    cells = []
    unplaced = online
    # Some firmware lists a CPU in several cells. The first that has memory gets it.
    for number in sorted(folders, key=lambda number: not memory_mb[number]):
        cpus = _cpu_list(folders[number] / "cpulist") & unplaced
        unplaced -= cpus
        cells.append(Cell(number, memory_mb[number], _cores(root, cpus)))
    if unplaced:  # their cell is offline, so it has no memory and no folder
        unused_number = next(number for number in count() if number not in folders)
        cells.append(Cell(unused_number, 0, _cores(root, unplaced)))
    return tuple(sorted(cells))


def read_slow_cpus(root: Path) -> frozenset[int]:
    """Return the threads of a hybrid processor's efficiency cores. The first source that tells cores apart decides."""
    online = read_online_cpus(root)
    if performance := parse_cpu_list(text_of(root / "sys/devices/cpu_core/cpus")):
        return online - performance
    for attribute in ("cpu_capacity", "cpufreq/cpuinfo_max_freq"):
        texts = {cpu: text_of(root / CPUS / f"cpu{cpu}" / attribute) for cpu in online}
        speeds = {cpu: int(text) for cpu, text in texts.items() if text.isdecimal()}
        fastest = max(speeds.values(), default=0)
        if slow := frozenset(cpu for cpu, speed in speeds.items() if 100 * speed < SLOW_BELOW_PERCENT * fastest):
            return slow
    return frozenset()


def read_pages(root: Path) -> tuple[CellPages, ...]:
    """Return a pool for each cell and each size that the kernel supports, also if it is empty."""
    pools = []
    for cell, folder in (_cell_folders(root) or {0: root / MEMORY}).items():
        for size_kb, pool in _pool_folders(folder).items():
            present = int((pool / "nr_hugepages").read_text())
            surplus = int((pool / "surplus_hugepages").read_text())
            free = int((pool / "free_hugepages").read_text())
            pools.append(CellPages(cell=cell, size_kb=size_kb, total=present - surplus, used=max(0, present - free)))
    return tuple(sorted(pools))


def read_promised_pages(root: Path) -> dict[int, int]:
    """Return, by size in KiB, the free pages that a process has mapped but not touched. They have no cell yet."""
    pools = _pool_folders(root / MEMORY)
    return {size_kb: int((pool / "resv_hugepages").read_text()) for size_kb, pool in pools.items()}


def pool_folder(root: Path, cell: int, size_kb: int) -> Path:
    return _pool_folders(_cell_folders(root).get(cell, root / MEMORY))[size_kb]


def _cpu_list(file: Path) -> frozenset[int]:
    return parse_cpu_list(file.read_text().replace("\0", ""))  # some kernels end the list with a NUL


def _cell_folders(root: Path) -> dict[int, Path]:
    return dict(sorted((int(folder.name.removeprefix("node")), folder) for folder in (root / CELLS).glob("node[0-9]*")))


def _pool_folders(parent: Path) -> dict[int, Path]:
    folders = parent.glob("hugepages/hugepages-*kB")
    return {int(folder.name.removeprefix("hugepages-").removesuffix("kB")): folder for folder in folders}


def _cores(root: Path, cpus: frozenset[int]) -> tuple[Core, ...]:
    """Siblings identify a core. Its `core_id` does not: it repeats between packages and dies."""
    cores = set()
    for cpu in cpus:
        siblings = _cpu_list(root / CPUS / f"cpu{cpu}/topology/thread_siblings_list")
        cores.add(tuple(sorted(siblings & cpus | {cpu})))
    return tuple(sorted(cores))


def _memory_mb(meminfo: Path) -> int:
    found = re.search(r"MemTotal:\s*([0-9]+) kB", meminfo.read_text())
    if found is None:
        raise ValueError(f"{meminfo} has no MemTotal")
    return int(found[1]) // 1024
