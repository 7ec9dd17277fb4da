"""What nodes and control hosts say about themselves: their system's disks, their clocks and their updates.

Clocks and updates are one condition each for the whole fleet. If the ledger's clock is wrong, all hosts differ from
it, and the hosts learn of one update at different hours.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from shlex import quote
from typing import Final

from fleet.ledger.checks import host_health
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records.control_plane import conditions
from fleet.model.conditions.condition import Condition, Severity, one_line
from fleet.model.conditions.condition import ConditionKind as Kind
from fleet.model.nodes.host_health import SKEW_ENDS_SECONDS, SKEW_SECONDS, HostHealth
from fleet.model.storage import fullness
from fleet.services.conditions.probes import Probe
from fleet.services.tasks.steps import listed

PAUSE_SECONDS: Final = 60.0  # the database parses each sample for its clock


def probe(db: Database) -> Probe:
    return Probe({Kind.SYSTEM_DISK_FILLING, Kind.CLOCK_SKEW, Kind.SECURITY_UPDATES}, partial(_find, db), PAUSE_SECONDS)


def _find(db: Database) -> Iterator[Condition]:
    hosts = host_health.notable(db)
    if hosts:
        present = conditions.present(db)
        yield from _filling_disks(hosts, present)
        yield from _skewed_clocks(db, hosts, is_open=Kind.CLOCK_SKEW in present)
        yield from _waiting_updates(hosts, present.get(Kind.SECURITY_UPDATES))


def _filling_disks(hosts: Sequence[HostHealth], present: Mapping[str, Condition]) -> Iterator[Condition]:
    fullest: dict[str, tuple[int, str]] = {}
    for host in hosts:
        if host.disk_free_percent is not None:
            disk = (host.disk_free_percent, one_line(host.disk_path))
            fullest[host.name] = min(disk, fullest.get(host.name, disk))
    for name, (percent_free, path) in fullest.items():
        earlier = present.get(f"{Kind.SYSTEM_DISK_FILLING}:{name}")
        severity = fullness.severity_of(percent_free, earlier.severity if earlier else None)
        if severity:
            yield Condition(
                kind=Kind.SYSTEM_DISK_FILLING,
                key=name,
                severity=severity,
                object=name,
                sentence=f"The file system of {path} on {name} {fullness.in_words(severity)}.",
                next_step=f"Give it more room. There, `du -xh -d 2 {quote(path)}` shows what takes the space.",
            )


def _skewed_clocks(db: Database, hosts: Sequence[HostHealth], *, is_open: bool) -> Iterator[Condition]:
    limit_seconds = SKEW_ENDS_SECONDS if is_open else SKEW_SECONDS
    names = sorted({host.name for host in hosts if host.skew_seconds is not None and host.skew_seconds > limit_seconds})
    if names:
        yield Condition(
            kind=Kind.CLOCK_SKEW,
            severity=Severity.WARNING,
            sentence=f"The time on {listed(names)} differs from the database's by over {SKEW_ENDS_SECONDS} seconds.",
            next_step="Run `timedatectl` there and on the database's hosts, "
            "and repair the time service where the clock is not synchronized.",
            is_planned=maintenance_nodes.in_maintenance(db).issuperset(names),
        )


def _waiting_updates(hosts: Sequence[HostHealth], earlier: Condition | None) -> Iterator[Condition]:
    names = sorted({host.name for host in hosts if host.has_security_updates})
    if names:
        yield Condition(
            kind=Kind.SECURITY_UPDATES,
            severity=Severity.WARNING,
            sentence=f"Security updates wait on {listed(names)}.",
            next_step="`apt list --upgradable` there names them. Plan a run of `patch.yml` for a quiet hour.",
        )
    elif earlier and any(host.are_updates_uncounted for host in hosts):  # a daemon's restart installs nothing
        yield earlier
