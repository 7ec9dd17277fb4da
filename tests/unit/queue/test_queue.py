"""Unusual Redis URLs, server policies and queue contents."""

from pathlib import Path
from threading import Event
from unittest.mock import Mock
from uuid import uuid4

import fakeredis
import pytest

from daemons import reconciler
from fleet.queue.connection import connect
from fleet.queue.jobs import Inbox, WakeUp, WakeUps, queue_key
from fleet.queue.worker import Worker
from fleet.services.base.wake import record_eviction


@pytest.mark.parametrize(("hosts", "address"), [("127.0.0.1:7,", ("127.0.0.1", 7)), ("[::1]", ("::1", 26379))])
def test_sentinel_address_forms(hosts: str, address: tuple[str, int]) -> None:
    [sentinel] = connect(f"redis+sentinel://{hosts}/main").connection_pool.sentinel_manager.sentinels
    options = sentinel.get_connection_kwargs()

    assert (options["host"], options["port"]) == address


@pytest.mark.parametrize(("option", "code"), [("password", 0), ("pasword", 2)])
def test_check_validates_redis_options(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str, code: int
) -> None:
    config = tmp_path / "config"
    config.write_text(f"DATABASE_URL=sqlite:///{tmp_path}/db\nREDIS_URL=unix://{tmp_path}/redis?{option}=hunter2\n")
    config.chmod(0o600)

    assert reconciler.main(["--check", "--config", str(config)], {}) == code
    errors = capsys.readouterr().err
    assert ("REDIS_URL" in errors) is bool(code)
    assert "hunter2" not in errors


def test_single_round_continues_after_malformed_entry() -> None:
    client, stop = fakeredis.FakeStrictRedis(), Event()
    client.rpush(queue_key(7), b"\xff\x00")
    WakeUps(client).put(WakeUp(str(uuid4()), 7))

    assert Worker(Inbox(client), lambda _uuid: stop.set(), lambda: [7], stop).burst() == 1


@pytest.mark.parametrize(("policy", "events"), [("volatile-ttl", 1), ("allkeys-lfu", 1), ("noeviction", 0), (None, 0)])
def test_only_evicting_policies_write_an_event(policy: str | None, events: int) -> None:
    db = Mock()
    record_eviction(db, Mock(config_get=lambda *_: {"maxmemory-policy": policy} if policy else {}, info=lambda _: {}))

    assert db.unit.call_count == events
