import pytest

from fleet.config.notify_file import NotifyFile
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import outbox, reconcilers
from fleet.model.access.actor import FLEET
from fleet.model.conditions.condition import Severity
from fleet.model.conditions.notification import Message, NotifyTarget
from fleet.model.conditions.notify_lines import LineProblem
from fleet.model.errors import Conflict, NoSuch
from fleet.services.notifications import target_tests
from fleet.services.notifications.target_tests import TargetResult
from tests.servers import wait_until

TARGETS = [NotifyTarget(name=name, least=Severity.CRITICAL, url="") for name in ("json-1", "json-2")]
AGE = Sql("UPDATE notification_tests SET created_at = created_at - :seconds * 1000000")


def answer(db, host, file):
    target_tests.Tester(db, host, file, lambda target, _: "refused" if target.name == "json-2" else None).turn()
    wait_until(lambda: host not in target_tests.read(db, "t1").waiting_for, seconds=60, what=f"the answer of {host}")


def test_each_host_has_an_answer(db):
    for host in ("good", "empty", "old"):
        reconcilers.announce(db, host)
    reconcilers.mark_notifying(db, "down")
    reconcilers.mark_notifying(db, "good")

    assert target_tests.start(db, "t1", by=FLEET).waiting_for == ["empty", "good", "old"]
    answer(db, "good", NotifyFile(TARGETS, [LineProblem(3, "bad")]))
    answer(db, "empty", NotifyFile())
    db.unit(lambda conn: AGE.run(conn, seconds=61))

    assert target_tests.read(db, "t1").results == [
        TargetResult("down", None, target_tests.DOWN),
        TargetResult("empty", None, target_tests.NO_TARGET),
        TargetResult("good", "json-1", None),
        TargetResult("good", "json-2", "refused"),
        TargetResult("good", None, "NOTIFY_FILE, line 3: bad"),
        TargetResult("old", None, target_tests.SILENT),
    ]


def test_accepted_test_ends_the_pauses_of_its_target(db):
    reconcilers.announce(db, "c1")
    for target in TARGETS:
        db.unit(lambda conn, name=target.name: outbox.add(conn, name, Message(Severity.INFO, "a", "b")))
    for row in outbox.undelivered(db):
        db.unit(lambda conn, row=row: outbox.begin_attempt(conn, row, pause_seconds=600))

    target_tests.start(db, "t1", by=FLEET)
    answer(db, "c1", NotifyFile(TARGETS))

    assert [row.queue for row in outbox.undelivered(db) if row.wait_us > 0] == ["json-2"]


def test_next_test_removes_the_old_rows(db):
    reconcilers.announce(db, "c1")
    target_tests.start(db, "t1", by=FLEET)
    db.unit(lambda conn: AGE.run(conn, seconds=3601))
    target_tests.start(db, "t2", by=FLEET)

    with pytest.raises(NoSuch):
        target_tests.read(db, "t1")


def test_fleet_without_a_reconciler_is_refused(db):
    with pytest.raises(Conflict, match="no reconciler"):
        target_tests.start(db, "t1", by=FLEET)
