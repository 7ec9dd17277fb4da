"""The results of reconciler passes. They are events, so a new leader can read them."""

import json
from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET

ENDED = "reconcile pass ended"
FAILED = "reconcile pass failed"
STALE_SECONDS = 900  # three missed passes at the default interval
CORRECTED_KEPT_MAX = 20

LAST = Sql("""
    SELECT at, ({now} - at) / 1e6 AS age_seconds, payload FROM events
    WHERE object_type = 'cluster' AND object_id = 'reconciler' AND message = :message ORDER BY id DESC LIMIT 1
""")


@dataclass(frozen=True, slots=True)
class LastPass:
    at_us: int
    age_seconds: float
    duration_seconds: float | None
    corrections: int | None = None  # stored(0.1.0-preview): the events of builds before it lack the number
    corrected: tuple[Record, ...] = ()  # the first `CORRECTED_KEPT_MAX` corrections


@dataclass(frozen=True, slots=True)
class FailedPass:
    at_us: int
    age_seconds: float
    code: str
    error: str


def record_ended(conn: Connection, payload: Record) -> None:
    events.record(conn, "cluster", "reconciler", ENDED, payload, by=FLEET)


def record_failed(conn: Connection, payload: Record) -> None:
    events.record(conn, "cluster", "reconciler", FAILED, payload, "error", by=FLEET)


def last(db: Database) -> LastPass | None:
    """Return the last successful pass."""
    if (row := LAST.first(db, message=ENDED)) is None:
        return None
    payload = json.loads(row["payload"])
    duration = None if payload.get("duration_ms") is None else payload["duration_ms"] / 1000
    corrected = tuple(payload.get("corrected", ()))
    return LastPass(row["at"], row["age_seconds"], duration, payload.get("corrections"), corrected)


def last_failed(db: Database) -> FailedPass | None:
    if (row := LAST.first(db, message=FAILED)) is None:
        return None
    payload = json.loads(row["payload"])
    return FailedPass(row["at"], row["age_seconds"], str(payload.get("code", "")), str(payload.get("error", "")))
