"""The kernel's notation for a set of CPUs, such as `8-31,40`."""

import re
from collections.abc import Iterable
from typing import Final

from fleet.model.input_errors import shown

CPU_NUMBER_MAX: Final = 8191  # the largest `NR_CPUS` of Linux is 8192

_RANGE = re.compile(r"\s*([0-9]{1,9})\s*(?:-\s*([0-9]{1,9})\s*)?")


def parse_cpu_list(text: str) -> frozenset[int]:
    """Raises ValueError, which names the entry."""
    cpus: set[int] = set()
    for entry in filter(str.strip, text.split(",")):
        found = _RANGE.fullmatch(entry)
        if found is None:
            raise ValueError(f"{shown(entry.strip())} is neither a CPU number nor a range such as 8-31")
        first = int(found[1])
        last = int(found[2] or first)
        if first > last:
            raise ValueError(f"the range {first}-{last} is reversed")
        if last > CPU_NUMBER_MAX:
            raise ValueError(f"CPU {last} cannot exist; the highest number is {CPU_NUMBER_MAX}")
        cpus.update(range(first, last + 1))
    return frozenset(cpus)


def cpu_list_text(cpus: Iterable[int]) -> str:
    runs: list[list[int]] = []
    for cpu in sorted(set(cpus)):
        if runs and runs[-1][-1] == cpu - 1:
            runs[-1].append(cpu)
        else:
            runs.append([cpu])
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)
