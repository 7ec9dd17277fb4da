"""Reserves huge pages by size and cell. A size that the reservation does not name is left alone."""

import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.host_setup.kernel import Kernel
from fleet.model.hardware.page_reservation import SIZE_NAMES, Reservation
from fleet.sysfs.files import text_of
from fleet.sysfs.topology import CellPages, pool_folder, read_cells, read_pages

MIGRATION_SECONDS: Final = 200  # within the time limit of the unit


def refusals(root: Path, reservation: Reservation, host_memory_mb: int) -> list[str]:
    """Return why the host cannot have these pages. It needs `host_memory_mb` for itself."""
    problems = [*_absent_pools(root, reservation), *_excess(root, reservation, host_memory_mb)]
    for pool, pages in _targets(root, reservation).items():
        if pages < min(pool.used, pool.total):
            problems.append(
                f"{_name_of(pool)}: {pool.used} are in use, so {pages} are too few; move their guests first"
            )
    return problems


def broken_promises(
    root: Path, reservation: Reservation, held_mb: Mapping[tuple[int, int], int] | None
) -> Iterator[str]:
    """Name each pool that would shrink below what instances hold, by cell and page size in KiB. None: unknown."""
    for pool, pages in _targets(root, reservation).items():
        if not pool.used <= pages < pool.total:  # `refusals` names the pools that running guests outgrow
            continue
        if held_mb is None:
            yield f"{_name_of(pool)}: the API did not say how many instances hold; keep {pool.total} until it answers"
            continue
        held = held_mb.get((pool.cell, pool.size_kb), 0) * 1024 // pool.size_kb
        if pages < held:
            yield f"{_name_of(pool)}: instances hold {held}, even if stopped, so {pages} are too few; move them first"


def reserve(kernel: Kernel, reservation: Reservation, host_memory_mb: int) -> list[str]:
    """Return the problems. The pages that the kernel has given stay, even if they are too few."""
    # A host that has lost memory since the rollout must still boot.
    if excess := list(_excess(kernel.root, reservation, host_memory_mb)):
        return excess
    problems = list(_absent_pools(kernel.root, reservation))
    targets = _targets(kernel.root, reservation)
    # Release first. Large pages come next, because small ones would break up the ranges that they need.
    for pool in sorted(targets, key=lambda pool: (targets[pool] > pool.total, -pool.size_kb)):
        problem = _resize(kernel, pool, targets[pool])
        if problem:
            problems.append(f"{_name_of(pool)}: {problem}")
    for size_kb in sorted({pool.size_kb for pool, pages in targets.items() if pages}):
        try:
            _mount(kernel, size_kb)
        except OSError as error:
            problems.append(f"{SIZE_NAMES[size_kb]} pages: hugetlbfs could not be set up for libvirt: {error}")
    return problems


def _targets(root: Path, reservation: Reservation) -> dict[CellPages, int]:
    with_memory = {cell.number for cell in read_cells(root) if cell.memory_mb}
    targets = {}
    for pool in read_pages(root):
        pages = reservation.get(pool.size_kb)
        if pages is not None and pool.cell in with_memory:
            targets[pool] = pages if isinstance(pages, int) else pages.get(pool.cell, 0)
    return targets


def _absent_pools(root: Path, reservation: Reservation) -> Iterator[str]:
    pools = _targets(root, reservation)
    for size_kb, pages in reservation.items():
        name = SIZE_NAMES[size_kb]
        cells = [pool.cell for pool in pools if pool.size_kb == size_kb]
        if pages and not cells:
            yield f"{name} pages: this processor or kernel lacks that size; remove the entry"
        elif not isinstance(pages, int):
            for cell in sorted(pages.keys() - cells):
                yield f"{name} pages of cell {cell}: no such cell has memory; choose from {', '.join(map(str, cells))}"


def _excess(root: Path, reservation: Reservation, host_memory_mb: int) -> Iterator[str]:
    targets = _targets(root, reservation)
    if all(pages <= pool.total for pool, pages in targets.items()):
        return
    pages_mb = Counter[int]()
    for pool in read_pages(root):
        pages_mb[pool.cell] += targets.get(pool, pool.total) * pool.size_kb // 1024
    cells = read_cells(root)
    overfull = [cell for cell in cells if pages_mb[cell.number] > cell.memory_mb]
    for cell in overfull:
        yield f"the pages of cell {cell.number} take {pages_mb[cell.number]} MiB of its {cell.memory_mb}; reserve fewer"
    left_mb = sum(cell.memory_mb for cell in cells) - pages_mb.total()
    if not overfull and left_mb < host_memory_mb:
        yield f"the pages leave the host {left_mb} MiB, but its reservation is {host_memory_mb} MiB; reserve fewer"


def _resize(kernel: Kernel, pool: CellPages, pages: int) -> str | None:
    if pages == pool.total:
        return None
    file = pool_folder(kernel.root, pool.cell, pool.size_kb) / "nr_hugepages"
    try:
        kernel.write(file, pages)
        if int(file.read_text()) < pages:
            with suppress(OSError):  # a kernel may lack compaction
                kernel.write(kernel.root / "proc/sys/vm/compact_memory", 1)
            kernel.write(file, pages)
        given = int(file.read_text())
    except OSError as error:
        return f"the kernel refused {pages}: {error}"
    if given != pool.total:
        kernel.changes.append(f"{_name_of(pool)}: {pool.total} -> {given}")
    if given < pages:
        return f"the kernel gave {given} of {pages}, because memory is in use or fragmented; reboot, or reserve fewer"
    return None


def _mount(kernel: Kernel, size_kb: int) -> None:
    """systemd mounts only the default size. The role's AppArmor rules name the folders of the others."""
    option = f"pagesize={size_kb // 1024}M"
    mounts = (line.split() for line in text_of(kernel.root / "proc/mounts").splitlines())
    if any(kind == "hugetlbfs" and option in options.split(",") for *_, kind, options, _dump, _pass in mounts):
        return
    # Wait before the mount: the next run would find the mount, and not restart libvirtd.
    is_libvirt_running = (kernel.root / "run/libvirtd.pid").exists()
    deadline = time.monotonic() + MIGRATION_SECONDS
    while is_libvirt_running and _is_migrating(kernel.root):
        if time.monotonic() >= deadline:
            raise TimeoutError("its restart would fail a migration; run again when that has ended")
        time.sleep(1)
    folder = kernel.root / f"dev/hugepages{SIZE_NAMES[size_kb]}"
    folder.mkdir(parents=True, exist_ok=True)
    kernel.run("mount", "-t", "hugetlbfs", "-o", f"nosuid,nodev,{option}", "hugetlbfs", str(folder))
    kernel.changes.append(f"mounted {folder}")
    # libvirtd looks for mounts only when it starts. It is ordered after this unit, so waiting for it would never end.
    if (kernel.root / "run/libvirtd.pid").exists():
        kernel.run("systemctl", "try-restart", "--no-block", "libvirtd.service")


def _is_migrating(root: Path) -> bool:
    return any("async='migration" in text_of(status) for status in (root / "run/libvirt/qemu").glob("*.xml"))


def _name_of(pool: CellPages) -> str:
    return f"{SIZE_NAMES[pool.size_kb]} pages of cell {pool.cell}"
