"""Pools that are offline or fill up, and the snapshot store. Only the space that is really free counts."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Final

from fleet.ledger.checks import pool_readings
from fleet.ledger.checks.pool_readings import PoolReading
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records.control_plane import conditions
from fleet.ledger.records.snapshots import snapshot_hosts, snapshot_usage
from fleet.model.conditions.condition import Condition, Severity
from fleet.model.conditions.condition import ConditionKind as Kind
from fleet.model.storage import fullness
from fleet.services.conditions.probes import Probe
from fleet.services.disk_snapshots.sharing import SILENT_SECONDS_MAX
from fleet.services.tasks.steps import listed

PAUSE_SECONDS: Final = 20.0  # shorter than a critical condition must last, so that a single reading sends nothing
STORE_PAUSE_SECONDS: Final = 120.0


def pool_probe(db: Database) -> Probe:
    return Probe({Kind.POOL_OFFLINE, Kind.POOL_FILLING}, partial(_find_pools, db), PAUSE_SECONDS)


def store_probe(db: Database) -> Probe:
    return Probe({Kind.SNAPSHOT_STORE_FILLING}, partial(_find_store, db), STORE_PAUSE_SECONDS)


def _find_pools(db: Database) -> Iterator[Condition]:
    by_key = defaultdict(list)
    for reading in pool_readings.notable(db):
        storage = reading.sample.storage
        if not storage:
            by_key[f"{reading.pool}:{reading.node}"].append(reading)
        elif not reading.is_node_missing:  # other nodes have later figures
            by_key[f"{reading.pool}@{storage}"].append(reading)
    if not by_key:
        return
    present = conditions.present(db)
    away = maintenance_nodes.in_maintenance(db)
    for key, readings in by_key.items():
        offline = _offline(key, readings, away)
        filling = _filling(key, readings, present.get(f"{Kind.POOL_FILLING}:{key}"))
        yield from filter(None, (offline, filling))


def _offline(key: str, readings: Sequence[PoolReading], away: Collection[str]) -> Condition | None:
    nodes = [reading.node for reading in readings if reading.sample.offline and not reading.is_node_missing]
    if not nodes:
        return None
    pool = readings[0].pool
    return Condition(
        kind=Kind.POOL_OFFLINE,
        key=key,
        severity=Severity.CRITICAL,
        object=pool,
        sentence=f"Pool {pool} is offline on {listed(nodes)}, so guests there cannot use their disks in it.",
        next_step=f"`fleet node show {nodes[0]}` gives the cause. Check the storage, its mount and the network to it.",
        is_planned=all(node in away for node in nodes),
    )


def _filling(key: str, readings: Sequence[PoolReading], earlier: Condition | None) -> Condition | None:
    if not any(
        reading.sample.total_gb or reading.sample.is_full or reading.sample.is_nearly_full for reading in readings
    ):
        return earlier  # a pool that cannot be measured has not become emptier
    severities = {_severity(reading, earlier.severity if earlier else None) for reading in readings}
    is_nearly_full = any(reading.sample.is_nearly_full for reading in readings)
    is_full = any(reading.sample.is_full for reading in readings)
    if is_full:
        severity = Severity.CRITICAL
        state = "is full, so guests that write to it halt"
    elif Severity.CRITICAL in severities:
        severity = Severity.CRITICAL
        state = f"{fullness.in_words(severity)}; guests that write to a full pool halt"
    elif is_nearly_full:
        severity = Severity.WARNING
        state = "is nearly full, as Ceph reports (nearfull), and takes no new disks"
    elif Severity.WARNING in severities:
        severity = Severity.WARNING
        state = fullness.in_words(severity)
    else:
        return None
    first = readings[0]
    subject = f"The shared pool {first.pool}" if first.sample.storage else f"Pool {first.pool} on {first.node}"
    figures = "`ceph df`" if any(reading.sample.identity for reading in readings) else f"`fleet node show {first.node}`"
    cause = "`ceph health detail` says whether its quota or a disk is the limit. " if is_full else ""
    return Condition(
        kind=Kind.POOL_FILLING,
        key=key,
        severity=severity,
        object=first.pool,
        sentence=f"{subject} {state}.",
        next_step=f"Give it more room. {cause}{figures} shows what is free, "
        "and `fleet storage leftovers` lists the disks that no guest uses.",
    )


def _severity(reading: PoolReading, earlier: Severity | None) -> Severity | None:
    sample = reading.sample
    if not sample.total_gb or sample.free_gb is None:
        return None
    severity = fullness.severity_of(fullness.free_percent(sample.free_gb, sample.total_gb), earlier)
    # How full a borrowed disk gets is its owner's business, until the guests halt.
    return None if reading.is_borrowed and severity is Severity.WARNING else severity


def _find_store(db: Database) -> Iterator[Condition]:
    used_bytes = sum(snapshot_usage.bytes_by_namespace(db).values())
    if not used_bytes:
        return
    earlier = conditions.present(db).get(Kind.SNAPSHOT_STORE_FILLING)
    free_bytes = min(snapshot_hosts.free_bytes_by_host(db, SILENT_SECONDS_MAX).values(), default=None)
    if free_bytes is None:  # no API has measured the store lately
        yield from filter(None, [earlier])
        return
    percent_free = fullness.free_percent(free_bytes, free_bytes + used_bytes)
    severity = fullness.severity_of(percent_free, earlier.severity if earlier else None)
    if severity:
        yield Condition(
            kind=Kind.SNAPSHOT_STORE_FILLING,
            severity=severity,
            sentence=f"The snapshot store {fullness.in_words(severity)}.",
            next_step="Give SNAPSHOTS_PATH more room, or new snapshots will fail. "
            "`fleet snapshot list` shows what it holds.",
        )
