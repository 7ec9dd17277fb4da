"""A plain redis:// address moves to a new primary, and the old one stays up as its replica."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from threading import Event
from uuid import uuid4

import pytest

from fleet.model.errors import QueueUnavailable
from fleet.queue import questions
from fleet.queue.acl import node_rules
from fleet.queue.connection import connect, ping
from fleet.queue.console import ConsoleChannel
from fleet.queue.jobs import Inbox, WakeUp, WakeUps
from fleet.queue.questions import Questions, answer_questions
from fleet.queue.quiet_inbox import QuietInbox
from fleet.services.access import failed_logins
from tests.servers import HOST, RedisServer, wait_until

pytestmark = pytest.mark.system

NAME = "redis.invalid"
WAIT_SECONDS = 10


class Pair:
    """Two servers behind one name. Like DNS or a proxy, the name decides only where new connections go."""

    def __init__(self, stack, monkeypatch):
        self.stack = stack
        self.servers = [stack.enter_context(RedisServer()) for _ in range(2)]
        self.old, self.new = (stack.enter_context(server.connect()) for server in self.servers)
        for admin in (self.old, self.new):
            admin.execute_command("ACL", "SETUSER", "n1", "on", ">pw", *node_rules(1).split())
        self.port = self.servers[0].port
        resolve = socket.getaddrinfo
        monkeypatch.setattr(
            socket, "getaddrinfo", lambda host, port, *more: resolve(HOST, self.port if host == NAME else port, *more)
        )

    def client(self, login="", query="", **options):
        return self.stack.enter_context(connect(f"redis://{login}{NAME}/0{query}", **options))

    def node(self, query=""):
        return self.client("n1:pw@", query, blocking=True)

    def move_address(self):
        self.port = self.servers[1].port

    def demote(self):
        self.old.replicaof(HOST, self.servers[1].port)

    def fail_over(self):
        self.move_address()
        self.demote()

    def answer(self, node):
        stop = Event()
        threads = self.stack.enter_context(ThreadPoolExecutor())
        self.stack.callback(stop.set)
        threads.submit(answer_questions, node, lambda: [1], lambda _question: {"is": "here"}, stop)
        wait_until(self.old.pubsub_channels, seconds=WAIT_SECONDS, what="the node subscribes")

    def wait_for_subscriber(self):
        wait_until(self.new.pubsub_channels, seconds=WAIT_SECONDS, what="the node subscribes on the new primary")


@pytest.fixture
def pair(monkeypatch):
    monkeypatch.setattr(questions, "LISTEN_SECONDS", 0.02)
    monkeypatch.setattr(questions, "LOST_AFTER_TURNS", 10_000)  # so that silence does not cause the reconnection
    monkeypatch.setattr(questions, "PAUSE_SECONDS_MIN", 0.02)
    with ExitStack() as stack:
        yield Pair(stack, monkeypatch)


def open_connections(client, count=3):
    connections = [client.connection_pool.get_connection() for _ in range(count)]
    for connection in connections:
        client.connection_pool.release(connection)


def test_first_wake_up_reaches_the_new_primary(pair):
    client = pair.client()
    open_connections(client)
    pair.fail_over()

    WakeUps(client).put(WakeUp(str(uuid4()), 1))

    assert pair.new.llen("rq:queue:node:1") == 1
    wait_until(lambda: len(pair.old.client_list("normal")) == 1, seconds=WAIT_SECONDS, what="idle connections end")


@pytest.mark.parametrize("kind", [Inbox, QuietInbox])
def test_inbox_fails_once_and_then_takes_from_the_new_primary(pair, kind):
    node = pair.node()
    open_connections(node)
    inbox = pair.stack.enter_context(closing(kind(node)))
    inbox.serve([1])
    assert inbox.take(0.01) is None  # a QuietInbox stays blocked
    pair.fail_over()
    WakeUps(pair.new).put(WakeUp(uuid := str(uuid4()), 1))

    with pytest.raises(QueueUnavailable, match="is a replica"):
        inbox.take(WAIT_SECONDS)

    assert inbox.take(WAIT_SECONDS) == uuid


def test_question_and_answer_meet_on_the_new_primary(pair):
    pair.answer(pair.node())
    asking = Questions(pair.client(blocking=True))
    open_connections(asking.client)
    assert asking.ask(1, {}) == {"is": "here"}

    pair.fail_over()
    pair.wait_for_subscriber()

    assert asking.ask(1, {}) == {"is": "here"}
    assert [entry for entry in pair.old.acl_log() if not entry["object"].startswith("client")] == []


def test_subscriber_that_never_idles_moves_too(pair, monkeypatch):
    monkeypatch.setattr(questions, "ANSWERING_MAX", 0)  # an answer would meet READONLY
    pair.answer(pair.node())
    pair.fail_over()

    def has_moved():
        pair.old.publish("node:1:questions", "{}")
        return pair.new.pubsub_channels()

    wait_until(has_moved, seconds=WAIT_SECONDS, what="the node subscribes on the new primary", poll_seconds=0.002)


def test_with_the_older_protocol_the_subscriber_follows_the_inbox(pair):
    node = pair.node("?protocol=2")
    pair.answer(node)
    asking = Questions(pair.client(query="?protocol=2", blocking=True))
    assert asking.ask(1, {}) == {"is": "here"}
    open_connections(node)
    inbox = Inbox(node)
    inbox.serve([1])
    pair.fail_over()

    with pytest.raises(QueueUnavailable, match="is a replica"):
        inbox.take(WAIT_SECONDS)
    pair.wait_for_subscriber()

    assert asking.ask(1, {}) == {"is": "here"}


def test_address_may_move_after_the_demotion(pair):
    pair.answer(pair.node())
    client = pair.client()
    pair.demote()
    with pytest.raises(QueueUnavailable, match="is a replica"):
        ping(client)
    wait_until(lambda: not pair.old.pubsub_channels(), seconds=WAIT_SECONDS, what="the node leaves the replica")

    pair.move_address()

    ping(client)
    pair.wait_for_subscriber()


def test_failed_logins_are_counted_on_the_new_primary(pair, monkeypatch):
    monkeypatch.setattr(failed_logins, "REDIS_PAUSE_SECONDS", 0)
    logins = failed_logins.FailedLogins(pair.client(hasty_seconds=WAIT_SECONDS), lambda _counter: None, lambda: 0)
    logins.login_failed("192.0.2.1", "a")
    pair.fail_over()

    logins.login_failed("192.0.2.1", "a")

    assert pair.new.keys("fleet:failed-logins*")


def test_open_console_continues_and_a_new_one_uses_the_new_primary(pair):
    def attach(session):
        api = ConsoleChannel.of_api(f"redis://{NAME}", 1, session)
        worker = ConsoleChannel.of_worker(f"redis://n1:pw@{NAME}", 1, session)
        pair.stack.callback(api.close)
        pair.stack.callback(worker.close)
        return api, worker

    def assert_works(*ends):
        for sender, receiver in (ends, ends[::-1]):
            assert sender.send(b"text")
            assert any(receiver.receive(WAIT_SECONDS).payload == b"text" for _ in range(2))  # or a heartbeat first

    before = attach("before")
    assert_works(*before)
    pair.fail_over()

    assert_works(*before)
    assert_works(*attach("after"))
    assert len(pair.new.pubsub_channels("*:after")) == 2
