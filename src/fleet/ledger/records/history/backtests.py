"""Stored back-tests, so that every API process can report on one that another runs. Only one runs at a time."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records import events
from fleet.model.access.actor import Actor

KEPT: Final = 20
SILENT_SECONDS_MAX: Final = 60
ABANDONED: Final = "the API process that ran it has stopped; start it again"

_IS_ABANDONED = f"(state = 'running' AND updated_at < {{now}} - {SILENT_SECONDS_MAX * 1_000_000})"
_VIEW = f"""
    SELECT id, started_by, request, progress_percent, report, created_at,
        CASE WHEN {_IS_ABANDONED} THEN 'failed' ELSE state END AS state,
        CASE WHEN {_IS_ABANDONED} THEN '{ABANDONED}' ELSE error END AS error
    FROM backtests
"""
GET = Sql(f"{_VIEW} WHERE id = :id")
LOCK = Sql("SELECT id FROM backtests WHERE id = :id {for_update}")
NEWEST = Sql(f"{_VIEW} ORDER BY created_at DESC, id LIMIT :limit")
INSERT = Sql("""
    INSERT INTO backtests (id, state, active, started_by, request, created_at, updated_at)
    VALUES (:id, 'running', 1, :by, :request, {now}, {now})
""")
PROGRESS = Sql("UPDATE backtests SET progress_percent = :percent, updated_at = {now} WHERE id = :id AND active = 1")
END = Sql("""
    UPDATE backtests SET state = :state, active = NULL, error = :error, updated_at = {now}
        [, report = :report, progress_percent = 100]
    WHERE id = :id AND active = 1
""")
DELETE = Sql("DELETE FROM backtests WHERE id IN :ids")


class BacktestState(StrEnum):
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


@dataclass(frozen=True, slots=True, kw_only=True)
class Backtest:
    id: str
    state: BacktestState
    started_by: str
    request: Mapping[str, Any]
    progress_percent: int
    report: Mapping[str, Any] | None
    error: str | None
    created_at_us: int


def get(db: Database, backtest_id: str) -> Backtest | None:
    return next(iter(GET.load(Backtest, db, id=backtest_id)), None)


def newest(db: Database) -> list[Backtest]:
    return NEWEST.load(Backtest, db, limit=KEPT)


def begin(db: Database, backtest_id: str, request: Mapping[str, Any], by: Actor) -> bool:
    """Return False if another back-test runs. The oldest ones are deleted."""

    def work(conn: Connection) -> bool:
        earlier = NEWEST.load(Backtest, conn, limit=2 * KEPT)
        if earlier and earlier[0].state is BacktestState.FAILED:  # an abandoned one is still marked as active
            END.run(conn, id=earlier[0].id, state=BacktestState.FAILED.value, error=ABANDONED, report=None)
        INSERT.run(conn, id=backtest_id, by=by, request=to_json(request))
        events.record(conn, "cluster", "cluster", "backtest started", {"backtest": backtest_id}, by=by)
        if outdated := [backtest.id for backtest in earlier[KEPT - 1 :]]:
            DELETE.run(conn, ids=outdated)
        return True

    try:
        return db.unit_once(work, lambda conn, _: LOCK.first(conn, id=backtest_id))
    except IntegrityError:
        return False


def note_progress(db: Database, backtest_id: str, percent: int) -> bool:
    """Return False if the back-test has ended."""
    return bool(db.unit(lambda conn: PROGRESS.run(conn, id=backtest_id, percent=percent).rowcount))


def cancel(db: Database, backtest_id: str, by: Actor) -> None:
    """This has no effect on a back-test that has ended."""

    def work(conn: Connection) -> None:
        ending = {"state": BacktestState.CANCELLED.value, "error": f"cancelled by {by}", "report": None}
        if END.run(conn, ending, id=backtest_id).rowcount:
            events.record(conn, "cluster", "cluster", "backtest cancelled", {"backtest": backtest_id}, by=by)

    db.unit(work)


def end(
    db: Database,
    backtest_id: str,
    state: BacktestState,
    *,
    report: Mapping[str, Any] | None = None,
    error: str | None = None,
) -> None:
    """This has no effect on a back-test that has ended."""
    stored = None if report is None else to_json(report)
    db.unit(lambda conn: END.run(conn, id=backtest_id, state=state.value, report=stored, error=error).rowcount)
