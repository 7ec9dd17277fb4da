"""One BLPOP over several waits, on a real Redis and with a node's own account."""

from contextlib import closing
from uuid import uuid4

import pytest

from fleet.model.errors import QueueUnavailable
from fleet.queue import quiet_inbox
from fleet.queue.acl import node_rules
from fleet.queue.connection import connect
from fleet.queue.jobs import NOTICE, WakeUp, WakeUps, queue_key
from fleet.queue.quiet_inbox import QuietInbox
from tests.servers import wait_until

SECONDS_MAX = 60


@pytest.fixture
def control(own_redis):
    with own_redis.connect() as client:
        client.execute_command("ACL", "SETUSER", "n1", "on", ">pw", *node_rules(1).split())
        yield client


@pytest.fixture
def inbox(own_redis, control, monkeypatch):
    monkeypatch.setattr(quiet_inbox, "BLOCK_SECONDS", 10 * SECONDS_MAX)
    with connect(own_redis.url().replace("//", "//n1:pw@"), blocking=True) as client:
        made = QuietInbox(client)
        made.serve([1])
        with closing(made):
            yield made


def wait_until_blocked(control, count):
    wait_until(lambda: control.info("clients")["blocked_clients"] == count, seconds=SECONDS_MAX, what="Redis sees it")


def test_waits_share_one_command_and_get_wake_ups_and_notices(control, inbox):
    assert [inbox.take(0.01) for _ in range(5)] == [None] * 5
    wait_until_blocked(control, 1)

    operation = str(uuid4())
    WakeUps(control).put(WakeUp(operation, 1), WakeUp(NOTICE, 1))
    assert [inbox.take(SECONDS_MAX), inbox.take(SECONDS_MAX)] == [operation, NOTICE]
    assert control.info("commandstats")["cmdstat_blpop"]["calls"] == 2


def test_closed_inbox_takes_nothing_from_the_next_worker(control, inbox):
    inbox.take(0.01)
    wait_until_blocked(control, 1)
    inbox.close()
    wait_until_blocked(control, 0)

    WakeUps(control).put(WakeUp(str(uuid4()), 1))
    assert control.llen(queue_key(1)) == 1


def test_new_id_ends_the_wait_on_the_old_queue(control, inbox):
    inbox.serve([1])
    inbox.take(0.01)
    wait_until_blocked(control, 1)
    inbox.serve([2])

    wait_until_blocked(control, 0)


def test_lost_connection_and_missing_reply_are_outages(control, inbox):
    inbox.take(0.01)
    wait_until_blocked(control, 1)
    control.client_kill_filter(user="n1")
    with pytest.raises(QueueUnavailable):
        inbox.take(SECONDS_MAX)

    inbox.take(0.01)
    inbox.doubt_server()
    with pytest.raises(QueueUnavailable, match="no reply"):
        inbox.take(0.01)
    wait_until_blocked(control, 0)

    WakeUps(control).put(WakeUp(NOTICE, 1))
    assert inbox.take(SECONDS_MAX) == NOTICE
