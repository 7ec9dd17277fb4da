"""Results that take a read of the whole fleet. The leading reconciler stores them, so that a view reads one row."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.statements import Record, Source, Sql, to_json

GET = Sql("""
    SELECT content AS body, updated_at, ({now} - updated_at) / 1e6 AS age_seconds FROM summaries WHERE name = :name
""")
STORE = Sql("""
    INSERT INTO summaries (name, content, updated_at) VALUES (:name, :body, {now})
    {or_update} content = :body, updated_at = {now}
""")


class Subject(StrEnum):
    NODES = "nodes"  # the sums of the overview
    CUSTOM_RESOURCES = "custom_resources"  # the sums of each resource, also for the overview
    NODE_TROUBLES = "node_troubles"
    GUEST_TROUBLES = "guest_troubles"
    EXCEEDED_LIMITS = "exceeded_limits"
    NAMESPACE_USE = "namespace_use"
    BACKUP = "backup"  # the last one that succeeded; `fleet ctl backup` stores it
    OFFSITE = "offsite"  # see `backup/offsite.py`
    CERTIFICATES = "certificates"  # `fleet ctl record-certificates` stores their expiries
    OVERDUE_CERTIFICATES = "overdue_certificates"  # that servers still show
    EXPIRING = "expiring"
    VERIFICATION = "verification"
    BROKEN_CONSTRAINTS = "broken_constraints"
    RECOVERY_BASIS = "recovery_basis"  # see `cluster_config.py`
    RECOVERY_OBSTACLES = "recovery_obstacles"
    WAITING_REPLICAS = "waiting_replicas"
    STAYING_GUESTS = "staying_guests"  # that cannot leave a broken host
    BMC_ONLY = "bmc_only"
    POWER_DEVICES = "power_devices"  # the nodes whose power the reconciler can read
    REPORTED_EVACUATIONS = "reported_evacuations"  # whose results the operator was sent
    NOTIFIED = "notified"  # see `services/notifications/tracker.py`
    STAMP = "stamp"  # see `backup/loading.py`
    LOST_WRITES = "lost_writes"  # see `services/audit/lost_writes.py`
    PAUSE = "pause"  # stored when one has ended; see `pauses.py`
    PROVIDER_DISCOVERY = "provider_discovery"  # this and the next: `access/provider_problems.py`
    PROVIDER_TOKENS = "provider_tokens"
    EVENT_COUNTS = "event_counts"
    USAGE_RETENTION = "usage_retention"  # the last event that it has examined


@dataclass(frozen=True, slots=True)
class Summary:
    body: Mapping[str, Any]
    updated_at_us: int
    age_seconds: float


def get(source: Source, subject: Subject) -> Summary | None:
    return next(iter(GET.load(Summary, source, name=str(subject))), None)


def store(conn: Connection, subject: Subject, body: Record) -> None:
    STORE.run(conn, name=str(subject), body=to_json(body))


def row_name(prefix: str, host: str) -> str:
    """For the subjects that have a row for each host. Its name itself may be too long."""
    return prefix + hashlib.sha256(host.encode()).hexdigest()[:32]
