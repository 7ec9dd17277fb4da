"""Results that take a read of the whole fleet. The leading reconciler stores them, so that a view reads one row."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.statements import Record, Source, Sql, to_json

GET = Sql("SELECT body, updated_at, ({now} - updated_at) / 1e6 AS age_seconds FROM summaries WHERE name = :name")
STORE = Sql("""
    INSERT INTO summaries (name, body, updated_at) VALUES (:name, :body, {now})
    {or_update} body = :body, updated_at = {now}
""")


class Subject(StrEnum):
    NODES = "nodes"  # the sums of the overview
    CUSTOM_RESOURCES = "custom_resources"  # compat(0.2.0): it cannot read NODES with a further field
    NODE_TROUBLES = "node_troubles"
    GUEST_TROUBLES = "guest_troubles"
    EXCEEDED_LIMITS = "exceeded_limits"
    NAMESPACE_USE = "namespace_use"
    BACKUP = "backup"  # the last one that succeeded; `fleet ctl backup` stores it
    CERTIFICATES = "certificates"  # `fleet ctl record-certificates` stores their expiries
    EXPIRING = "expiring"
    VERIFICATION = "verification"
    BROKEN_CONSTRAINTS = "broken_constraints"
    RECOVERY_OBSTACLES = "recovery_obstacles"
    WAITING_REPLICAS = "waiting_replicas"
    BMC_ONLY = "bmc_only"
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
