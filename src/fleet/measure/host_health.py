"""Measures the clock, the system's disks and the waiting updates of this host (`model/nodes/host_health.py`)."""

import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from fleet.measure.facts import FilesystemFacts
from fleet.measure.security_updates import UpdateCounter
from fleet.measure.this_machine import ThisMachine
from fleet.model.nodes import host_health
from fleet.model.storage import fullness
from fleet.time_limit import TimeLimit

SYSTEM_PATHS: Final = ("/", "/var", "/var/log", "/var/lib/mysql", "/var/lib/redis")
DISK_SECONDS_MAX: Final = 2.0


def is_host_service(environ: Mapping[str, str]) -> bool:
    """Whether fleet's systemd unit has started this daemon. A trial only visits its machine, and must not judge it."""
    return "STATE_DIRECTORY" in environ


@dataclass(kw_only=True)
class HostMeter:
    paths: Sequence[str]  # the first that is on a file system gives it its name
    filesystem: Callable[[str], FilesystemFacts] = ThisMachine().filesystem
    count_updates: Callable[[], int | None] = field(default_factory=lambda: UpdateCounter().read)
    _limits: dict[str, TimeLimit] = field(
        default_factory=lambda: defaultdict(partial(TimeLimit, DISK_SECONDS_MAX)), init=False
    )

    def read(self, further_paths: Sequence[str] = ()) -> dict[str, int | str | bool]:
        """The clock is read last, so date the result when this returns."""
        metrics: dict[str, int | str | bool] = {}
        percent_free = self._percent_free([*self.paths, *further_paths])
        fullest = min(percent_free, key=percent_free.__getitem__, default=None)
        if fullest is not None and percent_free[fullest] < fullness.FILLING_ENDS_PERCENT:
            metrics[host_health.DISK_PATH] = fullest
            metrics[host_health.DISK_FREE_PERCENT] = percent_free[fullest]
        updates = self.count_updates()
        if updates is None:
            metrics[host_health.UPDATES_UNCOUNTED] = True
        elif updates:
            metrics[host_health.SECURITY_UPDATES] = updates
        metrics[host_health.CLOCK] = round(time.time())
        return metrics

    def _percent_free(self, paths: Sequence[str]) -> dict[str, int]:
        by_path = {}
        devices = set()
        for path in paths:
            try:
                facts = self._limits[path].run(partial(self.filesystem, path))
            except OSError:  # this host lacks the folder, or its network file system hangs
                continue
            if facts.total_bytes and facts.device not in devices:
                devices.add(facts.device)
                by_path[path] = fullness.free_percent(facts.available_bytes, facts.total_bytes)
        return by_path
