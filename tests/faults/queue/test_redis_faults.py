"""Every accepted create completes even if Redis is flushed, down, full or evicting."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.ledger.records import events
from fleet.model.lifecycle import InstanceState, OperationState
from fleet.model.operations.operation import WorkResult
from fleet.queue import connection
from fleet.queue.connection import connect, eviction
from fleet.services.base.wake import record_eviction
from tests.provision import REDIS, required
from tests.servers import RedisServer, wait_until
from tests.support.ledger.fleet_setup import instance_counts
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig

pytestmark = pytest.mark.slow

ACCEPTED = 30
HANGS_SECONDS = 20.0


@pytest.fixture
def rig(tmp_path: Path, reset_ledger_url: str, own_redis: RedisServer) -> Iterator[Rig]:
    made = Rig(tmp_path, reset_ledger_url, own_redis.url(), node_count=3, faults={"delays": {"create": 0.1}})
    yield made
    made.close()


def all_are_running(rig: Rig, count: int) -> bool:
    return instance_counts(rig.db) == {"running": count}


@pytest.mark.system
def test_accepted_work_survives_redis_flush(rig: Rig, own_redis: RedisServer) -> None:
    created = [rig.create(f"i{number}", memory_mb=64) for number in range(ACCEPTED)]
    rig.start("reconciler")
    rig.start_worker()
    wait_until(lambda: instance_counts(rig.db).get("running", 0) > 0, seconds=WAIT_SECONDS_MAX, what="work has begun")
    own_redis.flush()

    wait_until(
        lambda: all_are_running(rig, ACCEPTED),
        seconds=WAIT_SECONDS_MAX,
        what=f"all {ACCEPTED} run, {instance_counts(rig.db)}\n{rig.logs()}",
    )
    assert [len(rig.homes(item.uuid)) for item in created] == [1] * ACCEPTED
    assert [len(rig.charges(item.uuid)) for item in created] == [1] * ACCEPTED
    assert rig.differences() == []


@pytest.mark.system
def test_creates_accepted_during_redis_outage_complete_afterwards(rig: Rig, own_redis: RedisServer) -> None:
    rig.start("reconciler")
    rig.start_worker()
    own_redis.kill()
    created = [rig.accept(f"i{number}", memory_mb=64) for number in range(5)]

    own_redis.start()
    wait_until(
        lambda: all_are_running(rig, 5),
        seconds=WAIT_SECONDS_MAX,
        what=f"all run, {instance_counts(rig.db)}\n{rig.logs()}",
    )
    assert [len(rig.homes(item.uuid)) for item in created] == [1] * 5


@pytest.fixture
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make Redis calls wait until the server resumes."""
    monkeypatch.setattr(connection, "PRODUCER_SECONDS", HANGS_SECONDS)


@pytest.mark.usefixtures("patience")
def test_hanging_redis_does_not_block_creates(rig: Rig, own_redis: RedisServer) -> None:
    created = []
    own_redis.pause()
    for number in range(3):
        created.append(rig.accept(f"i{number}", memory_mb=64))
        assert not rig.context.flush_wake_ups(0), "the create waited for its wake-up"
    own_redis.resume()

    assert rig.context.flush_wake_ups(WAIT_SECONDS_MAX)
    assert rig.sweep().due == len(created)


def test_create_survives_wake_up_refused_by_full_redis(rig: Rig) -> None:
    rig.client.config_set("maxmemory", 1)
    created = rig.create()
    assert rig.operation(created.operation_id).state is OperationState.PENDING
    rig.client.config_set("maxmemory", 0)

    assert rig.sweep().woken == 1
    assert rig.inbox().take(1) == created.operation_id
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert rig.instance(created.uuid).state is InstanceState.RUNNING


@pytest.mark.system
def test_evicting_redis_causes_startup_warning(tmp_path: Path, reset_ledger_url: str) -> None:
    with RedisServer(required(REDIS), options=("--maxmemory-policy", "allkeys-lru")) as evicting:
        rig = Rig(tmp_path, reset_ledger_url, evicting.url(), node_count=1)
        try:
            rig.start("reconciler")
            rig.start_worker()
            wait_until(
                lambda: len(events.listing(rig.db, "cluster", "queue")) >= 2,
                seconds=WAIT_SECONDS_MAX,
                what="both daemons warn",
            )
            warnings = events.listing(rig.db, "cluster", "queue")
            log = rig.logs()
        finally:
            rig.close()

    assert {(event.level, event.message) for event in warnings} == {("warning", "queue server evicts keys")}
    assert warnings[0].payload["policy"] == "allkeys-lru"
    assert '"queue.evicts"' in log


def test_non_evicting_redis_causes_no_warning(rig: Rig, own_redis: RedisServer) -> None:
    client = connect(own_redis.url())
    record_eviction(rig.db, client)

    assert eviction(client)[0] == "noeviction"
    assert events.listing(rig.db, "cluster", "queue") == []
