"""The conditions of the notifications themselves: a target that fails, and a bad `NOTIFY_FILE`."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache, partial
from typing import Final

from fleet.config.notify_file import NotifyFile
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import outbox
from fleet.ledger.records.control_plane.outbox import Undelivered
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.model.conditions.notification import NotifyTarget
from fleet.model.conditions.notify_lines import LineProblem
from fleet.services.conditions.probes import Probe
from fleet.services.notifications import sending
from fleet.telemetry import get_logger

SLOW_SECONDS: Final = 120
SHOWN_PROBLEMS_MAX: Final = 3

_log = get_logger(__name__)


def probes(db: Database, host: str, file: NotifyFile) -> list[Probe]:
    @cache  # the file is read only at the start
    def problems() -> Sequence[LineProblem]:
        found = sending.all_problems(file)
        for problem in found:
            _log.error("notifications.bad_line", reason=str(problem))
        return found

    return [
        Probe({ConditionKind.TARGET_FAILING}, partial(_failing_targets, db, file.targets)),
        Probe({ConditionKind.NOTIFY_FILE_INVALID}, lambda: _bad_file(host, problems())),
    ]


def _failing_targets(db: Database, targets: Sequence[NotifyTarget]) -> Iterator[Condition]:
    if not targets:
        return
    rows_by_target = defaultdict(list)
    for row in outbox.undelivered(db):
        rows_by_target[row.target].append(row)
    for target in targets:
        rows = rows_by_target[target.name]
        trouble = _trouble_of(rows)
        if trouble is not None:
            yield Condition(
                kind=ConditionKind.TARGET_FAILING,
                key=target.name,
                severity=Severity.WARNING,
                object=target.name,
                sentence=f"The notification target {target.name} {trouble}.",
                next_step=f"Check that service, and its URL in line {target.line} of NOTIFY_FILE (`sf_notify`). "
                "Then run `fleet notify test`.",
                started_at=rows[0].created_at,
            )


def _trouble_of(rows: Sequence[Undelivered]) -> str | None:
    errors = [row.error for row in rows if row.error]
    if any(row.is_given_up for row in rows):
        return f"has accepted nothing for a day, and has missed messages: {errors[-1]}"
    if errors:
        return f"does not accept messages: {errors[-1]}"
    if rows and rows[0].age_us > SLOW_SECONDS * 1_000_000:
        return "is slow, and its messages are late"
    return None


def _bad_file(host: str, problems: Sequence[LineProblem]) -> Iterator[Condition]:
    if problems:
        yield Condition(
            kind=ConditionKind.NOTIFY_FILE_INVALID,
            key=host,
            severity=Severity.WARNING,
            object=host,
            sentence=f"Some notifications cannot be sent from {host}: "
            f"{'. '.join(map(str, problems[:SHOWN_PROBLEMS_MAX]))}.",
            next_step=f"Correct the file until `fleet config check` passes on {host}, and restart sf-reconciler there.",
        )
