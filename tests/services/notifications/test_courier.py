"""The outbox on both databases, and the conditions that it causes. `test_sending.py` has real targets."""

import threading

import pytest

from fleet.config.notify_file import NotifyFile
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import leases, outbox
from fleet.model.conditions.condition import Severity
from fleet.model.conditions.notification import Message, NotifyTarget
from fleet.model.conditions.notify_lines import LineProblem
from fleet.model.errors import DatabaseUnavailable
from fleet.services.notifications import own_troubles
from fleet.services.notifications.courier import Courier
from tests.servers import wait_until
from tests.support.databases import time_travel

TARGETS = [NotifyTarget(name=f"json-{line}", least=Severity.INFO, url="json://localhost", line=line) for line in (1, 2)]
AGE = Sql("UPDATE notifications SET created_at = created_at - :us, next_attempt_at = next_attempt_at - :us")


class Post:
    def __init__(self, db):
        self.db = db
        self.lease = None
        self.errors = {}
        self.sent = []
        self.elect(NotifyFile(TARGETS))

    def elect(self, file):
        if self.lease:
            leases.drop(self.db, self.lease)
        self.lease = leases.acquire(self.db, "reconciler", "test", 600)
        self.courier = Courier(self.db, file, lambda target, message: self.send(target, message))  # noqa: PLW0108 - tests replace it

    def send(self, target, message):
        self.sent.append((target.name, message.subject))
        self.body = message.body
        return self.errors.get(target.name)

    def queue(self, *subjects, target="json-1"):
        def add(conn):
            for subject in subjects:
                outbox.add(conn, target, Message(Severity.WARNING, subject, "body"))

        self.db.unit(add)

    def turn(self, after_seconds=0):
        """Return the subjects that were tried."""
        self.db.unit(lambda conn: AGE.run(conn, us=after_seconds * 1_000_000))
        self.sent = []
        self.courier.turn(self.lease)
        wait_until(lambda: not self.courier.threads.busy(), seconds=60, what="the end of the attempts")
        return [subject for _, subject in self.sent]

    def troubles(self):
        probe = own_troubles.probes(self.db, "c1", NotifyFile(TARGETS))[0]
        return {condition.id: condition.sentence for condition in probe.find()}


@pytest.fixture
def post(db):
    with time_travel.still(db):  # only `AGE` lets a pause pass
        yield Post(db)


def test_failing_target_keeps_its_order_and_backs_off(post):
    post.queue("a", "b")
    post.errors["json-1"] = "connection refused"

    assert [post.turn(seconds) for seconds in (0, 0, 10, 10, 10)] == [["a"], [], ["a"], [], ["a"]]
    assert post.troubles() == {
        "target_failing:json-1": "The notification target json-1 does not accept messages: connection refused."
    }

    post.errors.clear()
    assert post.turn(600) == ["a", "b"]
    assert post.body.startswith("This message is late.")
    assert post.turn(600) == []
    assert post.troubles() == {}


def test_given_up_message_is_a_condition_until_the_target_accepts_another(post):
    post.queue("a", "b")
    post.errors["json-1"] = "connection refused"

    assert post.turn(86_400) == ["a"]
    post.errors.clear()
    assert post.turn(86_400) == []
    assert "has missed messages" in post.troubles()["target_failing:json-1"]

    post.queue("c")
    assert post.turn() == ["c"]
    assert outbox.undelivered(post.db) == []


def test_hanging_target_delays_no_other_and_is_a_condition(post):
    release = threading.Event()

    def send(target, message):
        post.sent.append(target.name)
        assert target.name == "json-2" or release.wait(60)

    post.send = send
    post.queue("a")
    post.queue("b", target="json-2")
    post.courier.turn(post.lease)
    wait_until(lambda: len(post.sent) == 2 and post.courier.threads.busy() == {"json-1"}, seconds=60, what="json-2")
    post.db.unit(lambda conn: AGE.run(conn, us=121_000_000))
    post.courier.turn(post.lease)

    assert post.troubles() == {
        "target_failing:json-1": "The notification target json-1 is slow, and its messages are late."
    }
    release.set()
    wait_until(lambda: not post.courier.threads.busy(), seconds=60, what="json-1")
    assert sorted(post.sent) == ["json-1", "json-2"]


def test_new_leader_tries_at_once_and_drops_only_what_has_surely_lost_its_target(post):
    post.queue("a")
    post.queue("b", target="json-2")
    post.errors = dict.fromkeys(("json-1", "json-2"), "refused")
    post.turn()

    post.elect(NotifyFile(TARGETS[:1], [LineProblem(2, "bad")]))
    assert post.turn() == ["a"]
    assert [row.target for row in outbox.undelivered(post.db)] == ["json-1", "json-2"]

    post.elect(NotifyFile(TARGETS[:1]))
    post.turn()
    assert [row.target for row in outbox.undelivered(post.db)] == ["json-1"]


def test_former_leader_sends_nothing(post):
    post.turn()
    leases.drop(post.db, post.lease)
    post.queue("a")

    assert post.turn() == []


def test_message_is_sent_again_after_a_pause_if_its_success_was_not_stored(post, monkeypatch):
    def fail(*_arguments):
        raise DatabaseUnavailable("lost")

    post.queue("a")
    with monkeypatch.context() as patch:
        patch.setattr(outbox, "record_accepted", fail)
        assert [post.turn(), post.turn()] == [["a"], []]

    assert post.turn(10) == ["a"]


def test_clock_that_has_stepped_back_holds_up_no_retry(post):
    post.queue("a")
    post.errors["json-1"] = "refused"
    post.turn()

    assert post.turn(-3600) == ["a"]


def test_full_queue_loses_its_oldest_messages(post, monkeypatch):
    monkeypatch.setattr(outbox, "QUEUE_MAX", 3)
    post.queue("other", target="json-2")
    post.queue(*"abcde")

    assert sorted(post.turn()) == ["c", "d", "e", "other"]
