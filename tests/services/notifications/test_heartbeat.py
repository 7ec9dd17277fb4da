import pytest

from fleet.services.notifications import heartbeat
from fleet.services.notifications.heartbeat import Heartbeat, Part
from tests.servers import HOST, free_port
from tests.support.services.receivers import SECRET, webhook_server


@pytest.fixture
def webhook():
    with webhook_server() as webhook:
        yield webhook


def run(url, seconds, working=Part):
    clock = [0]
    beating = Heartbeat(url, lambda: clock[0])
    for part in Part:
        beating.note_turn(part)
    for _ in range(seconds):
        for part in working:
            beating.note_turn(part)
        beating.turn()
        clock[0] += 1


def test_working_leader_calls_each_minute(webhook):
    run(f"http://ops:p%40ss@{webhook.address}/ping?a=1", 150)

    calls = [(path, headers["Authorization"]) for path, headers in webhook.requests]
    assert calls == 3 * [("/ping?a=1", "Basic b3BzOnBAc3M=")]


@pytest.mark.parametrize("part", Part)
def test_calls_end_when_only_one_part_works(webhook, part):
    run(f"http://{webhook.address}/", 150, working=[part])

    assert len(webhook.requests) == 1


def test_failures_are_logged_without_the_url(webhook, log, monkeypatch):
    webhook.status = 404
    run(f"http://{webhook.address}/{SECRET}", 1)
    run(f"http://{HOST}:{free_port()}/{SECRET}", 1)
    run(f"http://{webhook.address}/{SECRET}ü", 1)
    webhook.trickles = True
    monkeypatch.setattr(heartbeat, "CALL_SECONDS_MAX", 0.5)
    run(f"http://{webhook.address}/{SECRET}", 1)

    for reason in ("HTTP 404", "ConnectionRefusedError", "UnicodeEncodeError", "TimeoutError"):
        assert reason in log.getvalue()
    assert SECRET not in log.getvalue()
