"""How many huge pages fleet's guests can have: those of the host, less those that other processes use.

The kernel does not say who uses a page. Foreign use is therefore what the domains do not explain, and the pools are
read before and after the domains, because a guest can start or end in between.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from fleet.measure.hardware.cores import why_unusable
from fleet.measure.hardware.facts import Problem
from fleet.model.domains.domain import Domain, DomainState
from fleet.sysfs.topology import Cell, CellPages


class PoolKey(NamedTuple):
    cell: int
    size_kb: int


def foreign_pages(
    before: Sequence[CellPages],
    domains: Sequence[Domain] | None,
    after: Sequence[CellPages],
    *,
    promised: Mapping[int, int],
    earlier: Mapping[PoolKey, int],
) -> dict[PoolKey, int]:
    """`promised` are mapped but untouched pages by size. `earlier` is the previous result."""
    pools = {PoolKey(pool.cell, pool.size_kb): pool for pool in after}
    if domains is None:
        return {key: earlier.get(key, pool.used) for key, pool in pools.items()}
    used_before = {PoolKey(pool.cell, pool.size_kb): pool.used for pool in before}
    at_most = _pages_of([domain for domain in domains if domain.state.holds_capacity])
    # A guest that starts, arrives or ends may have any part of its pages.
    at_least = _pages_of([domain for domain in domains if domain.state is DomainState.RUNNING or domain.paused_by])
    promised_to_others = Counter(promised)
    foreign = {}
    for key, pool in pools.items():
        fewest_used, most_used = sorted((pool.used, used_before.get(key, pool.used)))
        lower_bound = max(0, fewest_used - at_most[key])
        upper_bound = max(0, most_used - at_least[key])
        foreign[key] = min(max(earlier.get(key, 0), lower_bound), upper_bound)
        promised_to_others[key.size_kb] -= max(0, at_most[key] + foreign[key] - pool.used)
    for key, pool in pools.items():  # the kernel keeps a promise from any cell that has free pages
        unheld = pool.total - at_most[key] - foreign[key]
        kept = max(0, min(unheld, promised_to_others[key.size_kb]))
        foreign[key] += kept
        promised_to_others[key.size_kb] -= kept
    return foreign


def stranded_pages(cells: Sequence[Cell], pages: Sequence[CellPages]) -> list[Problem]:
    reserving = {pool.cell for pool in pages if pool.total}
    reasons = filter(None, (why_unusable(cell) for cell in cells if cell.number in reserving))
    return [
        Problem(f"no guest can get some huge pages, because {reason}; reserve none there", is_invalid=False)
        for reason in reasons
    ]


def _pages_of(domains: Sequence[Domain]) -> Counter[PoolKey]:
    pages: Counter[PoolKey] = Counter()
    for domain in domains:
        held = domain.hardware
        if domain.owned and held.page_size_mb and held.cell is not None:
            pages[PoolKey(held.cell, held.page_size_mb * 1024)] += domain.memory_mb // held.page_size_mb
    return pages
