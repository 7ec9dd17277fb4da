"""When MariaDB dies, hangs, starts late or loses replies, requests succeed or are retryable, and are atomic."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from fleet.ledger.db.statements import Sql
from tests.provision import MARIADB, required
from tests.servers import HOST, MariaDBServer
from tests.support.databases.commit_proxy import Cut, Wire
from tests.support.rigs.api_load import (
    Answer,
    Api,
    Client,
    Soak,
    StartApi,
    assert_ledger_is_consistent,
    assert_only_honest_answers,
    wait_for,
    wait_until_all_is_done,
)
from tests.support.rigs.rig import Rig

pytestmark = pytest.mark.system

# Newer servers turn this on by default: with it, a row changed since the snapshot is error 1020. Older ones lack it.
OPTIONS = ("--loose-innodb-snapshot-isolation=ON",)
DOWN_SECONDS = 3.0
HANGS_SECONDS = 10.0
# A request fails at once if the server is dead, and after the driver's timeout if it hangs.
REFUSED_SECONDS_MAX = 5.0
SLOWER_MAX = 10
"""Extra time allowed, as a multiple of a healthy request's time on this machine."""
BROKEN = ('"api.failed"', '"operation.broke"', '"daemon.broke"', "Traceback")
KEY = "the-first-try"
NEWEST_SAMPLES = Sql("SELECT MIN(sample_at) FROM scheduler_node_capacity")


@pytest.fixture
def server() -> Iterator[MariaDBServer]:
    with MariaDBServer(required(MARIADB), options=OPTIONS) as started:
        yield started


@pytest.fixture
def rig(tmp_path: Path, server: MariaDBServer, redis_url: str) -> Iterator[Rig]:
    made = Rig(tmp_path, server.url(server.create_database()), redis_url, node_count=3)
    yield made
    made.close()


def start_daemons(rig: Rig) -> list[Any]:
    return [rig.start("resources", "--simulated", str(rig.described_file)), rig.start("reconciler"), rig.start_worker()]


def oldest_sample(rig: Rig) -> int:
    with rig.db.read() as conn:
        return int(NEWEST_SAMPLES.run(conn).scalar_one())


def assert_all_is_well_after(rig: Rig, soak: Soak, daemons: list[Any]) -> None:
    assert_only_honest_answers(soak, lost=False)
    assert soak.count(503) > 0, "no request hit the outage, so the test proves nothing"
    assert [daemon.poll() for daemon in daemons] == [None] * len(daemons), rig.logs()
    rig.db.close()
    wait_until_all_is_done(rig)
    created = set().union(*(history.created for history in soak.histories))
    deleted = set().union(*(history.deleted for history in soak.histories))
    assert_ledger_is_consistent(rig, created, deleted)
    log = "".join(path.read_text(errors="replace") for path in rig.folder.glob("*.log"))
    assert [line for line in log.splitlines() if any(word in line for word in BROKEN)] == []


def test_mariadb_restart_under_load_loses_nothing(rig: Rig, server: MariaDBServer, start_api: StartApi) -> None:
    daemons = start_daemons(rig)
    api = start_api(workers=2)
    workers = api.worker_pids()
    with Soak(api) as soak:
        soak.goes_on()
        server.kill()
        wait_for(rig, lambda: soak.count(503) > 10, what="callers are told to try again")
        assert (api.status("/healthz"), api.status("/readyz")) == (200, 503)
        time.sleep(DOWN_SECONDS)
        server.start()
        rig.db.close()
        before = oldest_sample(rig)
        soak.goes_on(more=40)
        server.kill()
        server.start()
        rig.db.close()
        soak.goes_on(more=40)
        wait_for(rig, lambda: oldest_sample(rig) > before, what="all nodes are measured again")

    assert api.worker_pids() == workers
    assert_all_is_well_after(rig, soak, [api.process, *daemons])


@pytest.mark.soak
def test_service_survives_ten_second_mariadb_hang_under_load(
    rig: Rig, server: MariaDBServer, start_api: StartApi
) -> None:
    daemons = start_daemons(rig)
    api = start_api(workers=2)
    workers = api.worker_pids()
    with Soak(api) as soak:
        soak.goes_on()
        server.pause()
        hangs_until = time.monotonic() + HANGS_SECONDS
        assert api.status("/healthz") == 200
        time.sleep(max(0.0, hangs_until - time.monotonic()))
        server.resume()
        soak.goes_on(more=40)

    assert api.worker_pids() == workers
    assert_all_is_well_after(rig, soak, [api.process, *daemons])


def test_dead_database_fails_requests_at_once_and_fails_readiness(
    rig: Rig, server: MariaDBServer, start_api: StartApi
) -> None:
    api = start_api()
    client = api.client()
    first = client.create("i")
    server.kill()
    answers = [client.create("j", key=KEY), client.delete(first.body["uuid"]), client.call("GET", "/nodes")]
    answers.append(api.get("/readyz"))

    assert [refused(answer) for answer in answers] == [(503, "database_unavailable", "1")] * 4
    assert max(answer.seconds for answer in answers) < REFUSED_SECONDS_MAX + SLOWER_MAX * first.seconds
    assert api.status("/healthz") == 200
    server.start()
    api.wait_until_ready()


def refused(answer: Answer) -> tuple[int, str, str | None]:
    return answer.status, answer.code, answer.retry_after


def awaited(rig: Rig) -> list[float]:
    """Return the pauses that sf-api logged while waiting for its database."""
    text = "".join(path.read_text(errors="replace") for path in rig.folder.glob("api-*.log"))
    logged = [json.loads(line) for line in text.splitlines() if '"service.awaited"' in line]
    assert {item["service"] for item in logged} <= {"the database"}
    return [item["pause_seconds"] for item in logged]


def test_api_started_before_database_logs_waiting_then_serves(
    rig: Rig, server: MariaDBServer, start_api: StartApi
) -> None:
    server.kill()
    api: Api = start_api(wait=False)
    wait_for(rig, lambda: len(awaited(rig)) >= 3, what="sf-api has logged three times that it waits")
    pauses = awaited(rig)
    for pause, limit in zip(pauses, (0.5, 1.0, 2.0), strict=False):
        assert round(limit / 2, 1) <= pause <= limit
    assert api.status("/healthz") == 200
    assert refused(api.get("/readyz")) == (503, "database_unavailable", "1")
    with closing(Client(api.port)) as client:
        assert refused(client.create("i", key=KEY)) == (503, "database_unavailable", "1")
    with socket.create_connection((HOST, api.port)) as silent:
        silent.sendall(b"POST /instances HTTP/1.1\r\nContent-Length: 100\r\n\r\n")
        server.start()
        api.wait_until_ready()

    assert api.client().create("i").status == 201


@pytest.mark.parametrize("where", list(Cut))
def test_create_and_delete_with_cut_commits_succeed_once(rig: Rig, start_api: StartApi, where: Cut) -> None:
    with Wire(rig.environment["FLEET_DATABASE_URL"]) as wire:
        client = start_api(database_url=wire.url).client()
        warm = client.create("warm").body["uuid"]
        wire.arm(where)
        created = client.create("i", key=KEY)
        assert wire.cut.is_set()
        assert created.status == 201, created
        repeated = client.create("i", key=KEY)
        wire.arm(where)
        deleted = client.delete(warm)
        assert wire.cut.is_set()
        assert deleted.status == 202, deleted

    assert (repeated.status, repeated.body) == (201, created.body)
    assert rig.carry_out(created.body["operation_id"]) == "done"
    assert rig.carry_out(deleted.body["operation_id"]) == "done"
    assert_ledger_is_consistent(rig, {warm, created.body["uuid"]}, {warm})


@pytest.mark.parametrize("where", list(Cut))
def test_create_in_doubt_is_reported_and_resolved_by_retry(rig: Rig, start_api: StartApi, where: Cut) -> None:
    with Wire(rig.environment["FLEET_DATABASE_URL"]) as wire:
        client = start_api(database_url=wire.url).client()
        warm = client.create("warm")
        wire.arm(where, for_good=True)
        doubtful = client.create("i", key=KEY)
        assert wire.cut.is_set()
        sure = client.create("j")

    assert refused(doubtful) == refused(sure) == (503, "database_unavailable", "1")
    assert "not known" in doubtful.body["detail"]
    assert "nothing was decided" in sure.body["detail"]
    made = start_api().client().create("i", key=KEY)
    assert made.status == 201, made
    rig.carry_out(warm.body["operation_id"])
    assert rig.carry_out(made.body["operation_id"]) == "done"
    assert_ledger_is_consistent(rig, {warm.body["uuid"], made.body["uuid"]}, set())
