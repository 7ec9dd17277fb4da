"""Starts and watches back-tests. Admin only.

A back-test computes for minutes. In a thread, it would hold the interpreter's lock against the creates of the same API
process. So a child process with a low priority computes, and a thread only copies its progress to the ledger.
"""

import json
import os
import subprocess
import sys
import threading
from contextlib import suppress
from typing import Any, Final

from fleet import oom_score
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.history import backtests, request_history
from fleet.ledger.records.history.backtests import Backtest, BacktestState
from fleet.model.access.permissions import Permission
from fleet.model.errors import Conflict, DatabaseUnavailable, NoSuch
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.telemetry import get_logger

NICENESS: Final = 10
HEARTBEAT_SECONDS: Final = 1.0
SECONDS_MAX: Final = 3600
COMMAND: Final = (sys.executable, "-P", "-m", "fleet.services.backtest.process")

_log = get_logger(__name__)


def start(ctx: Context, caller: Caller, request: BacktestRequest) -> Backtest:
    backtest_id = admit(ctx, caller, request)
    threading.Thread(target=_run, args=(ctx, backtest_id), name="backtest", daemon=True).start()
    return get(ctx.database, backtest_id)


def admit(ctx: Context, caller: Caller, request: BacktestRequest) -> str:
    """Check and store the request, and return the id of its back-test."""
    from fleet.services.backtest.variants import measured_nodes, variants_of  # noqa: PLC0415 - sf-api starts faster
    from fleet.services.backtest.window import no_history  # noqa: PLC0415 - as above

    caller.require(Permission.MANAGE_CLUSTER)
    db = ctx.database
    if not request_history.has_requests(db, now_us(db) - request.history_seconds * 1_000_000):
        raise no_history()
    variants_of(request, cluster_config.load(db), measured_nodes(db))
    backtest_id = ctx.new_uuid()
    if not backtests.begin(db, backtest_id, request.model_dump(mode="json"), caller.by):
        other = backtests.newest(db)[0]
        problem = (
            f"another back-test runs (by {other.started_by}, {other.progress_percent} % done); "
            f"wait for it, or cancel it in the web console or with POST /admin/backtests/{other.id}/cancel"
        )
        raise Conflict(problem, state="running", backtest=other.id)
    return backtest_id


def get(db: Database, backtest_id: str) -> Backtest:
    backtest = backtests.get(db, backtest_id)
    if backtest is None:
        raise NoSuch("backtest")
    return backtest


def cancel(db: Database, caller: Caller, backtest_id: str) -> Backtest:
    """The process ends at the next heartbeat."""
    backtests.cancel(db, backtest_id, caller.by)
    return get(db, backtest_id)


def _run(ctx: Context, backtest_id: str) -> None:
    try:
        with subprocess.Popen(COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            oom_score.unprotect(process.pid)
            try:
                with suppress(PermissionError):  # the API's own priority is lower still, or its unit forbids the call
                    os.setpriority(os.PRIO_PROCESS, process.pid, NICENESS)
                _watch(ctx, backtest_id, process)
            finally:
                process.kill()
    except (OSError, DatabaseUnavailable) as error:
        _log.warning("backtest.failed", backtest=backtest_id, reason=str(error))
        with suppress(DatabaseUnavailable):  # without heartbeats, it soon reads as failed anyway
            backtests.end(ctx.database, backtest_id, BacktestState.FAILED, error="it could not run; see sf-api's log")


def _watch(ctx: Context, backtest_id: str, process: subprocess.Popen[bytes]) -> None:
    db = ctx.database
    deadline = ctx.elapsed() + SECONDS_MAX
    # The URL holds a password, so it is no argument.
    unsent: bytes | None = json.dumps({"database_url": ctx.settings.database_url, "id": backtest_id}).encode()
    while ctx.elapsed() < deadline:
        try:
            output, _ = process.communicate(unsent, timeout=HEARTBEAT_SECONDS)
        except subprocess.TimeoutExpired as waiting:
            unsent = None
            percent = max((int(line) for line in (waiting.output or b"").splitlines() if line.isdigit()), default=0)
            if not backtests.note_progress(db, backtest_id, percent):
                return
            continue
        if process.returncode:
            result: dict[str, Any] = {
                "error": f"its process ended with the status {process.returncode}; see sf-api's log"
            }
        else:
            result = json.loads(output.splitlines()[-1])
        state = BacktestState.FAILED if "error" in result else BacktestState.DONE
        backtests.end(db, backtest_id, state, **result)
        return
    problem = f"it took more than {SECONDS_MAX // 60} minutes; use a shorter history, a lower limit or fewer strategies"
    backtests.end(db, backtest_id, BacktestState.FAILED, error=problem)
