"""`fleet notify test`. The API stores a request for each control host, whose reconciler stores the answers."""

import threading
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from functools import partial
from typing import Final

from sqlalchemy import Connection

from fleet.config.notify_file import NotifyFile
from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import notification_tests, outbox, reconcilers
from fleet.model.access.actor import Actor
from fleet.model.conditions.notify_lines import first_problems
from fleet.model.errors import Conflict, NoSuch
from fleet.services.notifications import sending, wording
from fleet.telemetry import get_logger, logged_errors
from fleet.time_limit import in_thread

TURN_SECONDS: Final = 4.0
ANSWER_SECONDS: Final = sending.SECONDS_MAX + 15
KEPT_SECONDS: Final = 3600
KNOWN_DAYS: Final = 7
AT_ONCE_MAX: Final = 3

DOWN: Final = f"its reconciler is down; a host that is gone for good is forgotten after {KNOWN_DAYS} days"
SILENT: Final = "its reconciler has not answered; it may have lost the database"
NO_TARGET: Final = "it has no target; set sf_notify, or NOTIFY_FILE"

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class TargetResult:
    host: str
    target: str | None  # None: the error concerns the host or its file
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetTest:
    id: str
    waiting_for: Sequence[str]
    results: Sequence[TargetResult]


def start(db: Database, test_id: str, *, by: Actor) -> TargetTest:
    present = reconcilers.present(db)
    down = reconcilers.notifying(db, KNOWN_DAYS * 86_400).difference(present)
    if not present and not down:
        raise Conflict("no reconciler runs, so nothing is sent; check `systemctl status sf-reconciler`")

    def store(conn: Connection) -> None:
        notification_tests.delete_older(conn, KEPT_SECONDS)
        for host in present:
            notification_tests.add(conn, test_id, host, None)
        for host in down:
            notification_tests.add(conn, test_id, host, [asdict(TargetResult(host, None, DOWN))])
        events.record(conn, "cluster", "cluster", "test notification requested", {}, by=by)

    db.unit(store)
    return read(db, test_id)


def read(db: Database, test_id: str) -> TargetTest:
    rows = notification_tests.rows_of(db, test_id)
    if not rows:
        raise NoSuch("test")
    waiting_for = []
    results = []
    for row in rows:
        if row.results is not None:
            results += [TargetResult(row.host, result["target"], result["error"]) for result in row.results]
        elif row.age_us > ANSWER_SECONDS * 1_000_000:
            results.append(TargetResult(row.host, None, SILENT))
        else:
            waiting_for.append(row.host)
    return TargetTest(id=test_id, waiting_for=waiting_for, results=results)


class Tester:
    """Runs in each reconciler, whether it leads or not."""

    def __init__(self, db: Database, host: str, file: NotifyFile, send: sending.Send = sending.send) -> None:
        self._db = db
        self._host = host
        self._file = file
        self._send = send
        self._taken: set[str] = set()  # so that a test whose results cannot be stored is not sent again

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(TURN_SECONDS):
            with logged_errors(_log, "notifications.postponed", "notifications.broke"):
                self.turn()

    def turn(self) -> None:
        open_ids = set(notification_tests.open_ids(self._db, self._host, ANSWER_SECONDS, AT_ONCE_MAX))
        for test_id in open_ids - self._taken:
            threading.Thread(target=self._answer, args=(test_id,), name="notify-test", daemon=True).start()
        self._taken = open_ids

    def _answer(self, test_id: str) -> None:
        with logged_errors(_log, "notifications.postponed", "notifications.broke"):
            results = self._send_to_all()
            working = {result.target for result in results if result.error is None}

            def store(conn: Connection) -> None:
                notification_tests.answer(conn, test_id, self._host, [asdict(result) for result in results])
                for target in self._file.targets:
                    if target.label in working:
                        outbox.make_due(conn, target.queue)

            self._db.unit(store)

    def _send_to_all(self) -> list[TargetResult]:
        errors = {}
        for target in self._file.targets:
            send = partial(self._send, target, wording.for_test(self._host, target))
            errors[target.label] = in_thread(f"test-{target.label}", send)
        results = [TargetResult(self._host, name, error.result()) for name, error in errors.items()]
        results += [TargetResult(self._host, None, problem) for problem in first_problems(self._file.problems)]
        return results or [TargetResult(self._host, None, NO_TARGET)]
