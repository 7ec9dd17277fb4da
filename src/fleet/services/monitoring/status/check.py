"""One line of the status."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from fleet.services.monitoring.status.host_names import HostNames
from fleet.services.tasks.steps import listed

Subject = Literal["database", "redis", "api", "reconciler", "storage", "fencing", "room", "backups"]


@dataclass(frozen=True, slots=True)
class Problem:
    detail: str
    next_step: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    subject: Subject
    summary: str
    problems: Sequence[Problem] = ()
    notes: Sequence[str] = ()  # they do not change the answer

    @property
    def ok(self) -> bool:
        return not self.problems


def needed_hosts(reasons: Mapping[str, str | None], next_step: str, names: HostNames) -> list[Problem]:
    """`reasons` says for each host why a service would stop without it. All share one next step."""
    hosts_by_reason = defaultdict(list)
    for host, reason in sorted(reasons.items()):
        if reason is not None:
            hosts_by_reason[reason].append(names.host(host))
    parts = [f"it needs {listed(hosts)}: {reason}" for reason, hosts in hosts_by_reason.items()]
    return [Problem("; ".join(parts), next_step)] if parts else []
