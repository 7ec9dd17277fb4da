"""Tells which crashed guests the kernel has killed for memory.

libvirt reports every SIGKILL as a crash, the sandbox hides the kernel's log, and a guest's cgroup ends with it. But
cgroup v2 also counts an OOM kill in the parent, `machine.slice`, which holds only virtual machines and containers.
Crashes are put down to OOM kills only if that count has just risen by enough for all of them.
"""

import math
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from fleet.measure.host_counters import read_counts
from fleet.model.domains.domain import Domain, DomainState, StopCause

MACHINES: Final = Path("/sys/fs/cgroup/machine.slice")
GUEST_SCOPE_PREFIX: Final = "machine-qemu"
EXIT_SECONDS: Final = 60.0  # the kill is counted at once, but a large process takes time to end


class OomKills:
    def __init__(self, machines: Path = MACHINES, monotonic: Callable[[], float] = time.monotonic) -> None:
        self.victims: set[str] = set()  # the uuids of such guests, until they start again
        self._machines = machines
        self._monotonic = monotonic
        self._alive: list[Domain] = []
        self._total: int | None = None
        self._of_containers: dict[Path, int] = {}
        self._unexplained = 0
        self._killed_at = -math.inf

    def observe(self, domains: Sequence[Domain]) -> None:
        """Call it after each listing of all domains."""
        if self._monotonic() - self._killed_at > EXIT_SECONDS:
            self._unexplained = 0
        kills = self._read_new_kills()
        if kills > 0:
            self._unexplained += kills
            self._killed_at = self._monotonic()
        listed = {domain.uuid for domain in domains}
        crashed = {domain.uuid for domain in domains if domain.stopped_by == StopCause.CRASHED}
        # A domain that is gone may have been the victim too: a transient one leaves no cause.
        suspects = {domain.uuid for domain in self._alive if domain.uuid in crashed or domain.uuid not in listed}
        if len(suspects) <= self._unexplained:
            self.victims |= suspects
        self.victims &= crashed
        self._unexplained = max(0, self._unexplained - len(suspects))
        self._alive = [domain for domain in domains if domain.state is not DomainState.SHUT_OFF]

    def _read_new_kills(self) -> int:
        """Leave out those in containers that still exist."""
        total = read_counts(self._machines / "memory.events").get("oom_kill")
        if total == self._total:
            return 0
        kills = 0 if total is None or self._total is None else total - self._total
        of_containers = {}
        for file in self._machines.glob("*/memory.events"):
            if not file.parent.name.startswith(GUEST_SCOPE_PREFIX):
                of_containers[file] = read_counts(file).get("oom_kill", 0)
                kills -= max(0, of_containers[file] - self._of_containers.get(file, 0))
        self._total = total
        self._of_containers = of_containers
        return kills
