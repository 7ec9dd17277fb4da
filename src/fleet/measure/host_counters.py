"""The kernel's counters of the host's load. What this kernel does not offer is left out."""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from fleet.measure.hardware.load import Ticks, read_ticks


class HostCounters(NamedTuple):
    ticks: Mapping[int, Ticks]  # by online CPU
    totals: Mapping[str, float]  # by the figure of `NodeLoad` that is their rate
    oom_kills: int | None


def read_host_counters(root: Path = Path("/")) -> HostCounters:
    totals: dict[str, float] = {}
    for resource in ("cpu", "memory", "io"):
        with suppress(OSError):  # built without PSI, or booted without `psi=1`
            some = (root / "proc/pressure" / resource).read_text().splitlines()[0]
            totals[f"pressure_{resource}"] = int(some.rpartition("total=")[2]) / 1e6
    vmstat = read_counts(root / "proc/vmstat")
    if "pswpin" in vmstat:
        totals["swap_in_bytes_per_second"] = vmstat["pswpin"] * os.sysconf("SC_PAGE_SIZE")
    return HostCounters(read_ticks(root), totals, vmstat.get("oom_kill"))


def read_counts(file: Path) -> dict[str, int]:
    """Read lines of a name and a number. A file that cannot be read has none."""
    try:
        lines = file.read_text(encoding="ascii").splitlines()
    except OSError:
        return {}
    return {name: int(count) for name, count in map(str.split, lines)}
