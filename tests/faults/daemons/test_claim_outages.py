"""When processes or the database die, claim changes stay atomic and no claim is reported as missing."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy.exc import DBAPIError

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from tests.provision import MARIADB, required
from tests.servers import MariaDBServer
from tests.support.databases.commit_proxy import Cut, Wire
from tests.support.databases.row_locks import LOOK_SECONDS, lock_wait_seen, open_transaction
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.rigs.api_load import LOST, Answer, Api, Client, StartApi, apis_of, wait_for
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig
from tests.support.scale.sizes import sized

pytestmark = pytest.mark.system

KEY = "the-first-try"
OPEN_TRANSACTIONS = Sql("""
    SELECT COUNT(*) FROM information_schema.innodb_trx t
    JOIN information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE p.db = DATABASE()
""")


LIMITS = {"limit_cpus": 4, "limit_memory_mb": 1024, "limit_disk_gb": 10, "expires_in_seconds": 3600}
CLAIMS = "/auth/namespaces/system/claims"
HOLD_CLUSTER = Sql("UPDATE cluster_capacity SET updated_at = updated_at WHERE id = 1")
HOLD_CLAIM = Sql("UPDATE namespace_claims SET updated_at = updated_at WHERE uuid = :uuid")
EVERYTHING = (
    "SELECT * FROM namespace_claims ORDER BY uuid",
    "SELECT * FROM cluster_capacity",
    "SELECT id, payer FROM charges ORDER BY id",
    "SELECT COUNT(*) AS keys_kept FROM idempotency_keys",
    "SELECT COUNT(*) AS told FROM events WHERE object_type IN ('namespace', 'claim')",
)

ACTIONS = ["grant", "change", "delete"]
"""Outside the soak, each kind of crash meets another action."""


def everything(rig: Rig) -> list[list[dict[str, Any]]]:
    """Return all state that a claim action may change."""
    return [fleet_setup.rows(rig.db, statement) for statement in EVERYTHING]


class Asking:
    """A request in a background thread, whose response is read later."""

    def __init__(self, client: Client, *request: Any, **options: Any) -> None:
        self._answer: Answer | None = None
        self._thread = threading.Thread(target=self._ask, args=(client, request, options))
        self._thread.start()

    def _ask(self, client: Client, request: tuple[Any, ...], options: dict[str, Any]) -> None:
        self._answer = client.call(*request, **options)

    def answer(self) -> Answer:
        self._thread.join(60)
        assert self._answer is not None, "the caller hangs"
        return self._answer


def asked(rig: Rig, what: str) -> tuple[str, str, Any]:
    """Return the action's request, after creating the claim that it changes or deletes."""
    if what == "grant":
        return "POST", CLAIMS, LIMITS
    claim = claim_setup.granted(rig.db, "system", 2).uuid
    return (
        ("DELETE", f"{CLAIMS}/{claim}", None) if what == "delete" else ("PUT", f"{CLAIMS}/{claim}", {"limit_cpus": 6})
    )


DONE = {"grant": 201, "change": 200, "delete": 200}


@pytest.mark.parametrize("what", sized(["change"], soak=ACTIONS))
def test_api_killed_mid_action_leaves_nothing(rig: Rig, start_api: StartApi, what: str) -> None:
    rig.create()
    method, path, body = asked(rig, what)
    dying = start_api()
    client = dying.client()
    before = everything(rig)
    with open_transaction(rig.db) as conn:
        HOLD_CLUSTER.run(conn)
        asking = Asking(client, method, path, body, key=KEY)
        wait_for(rig, lambda: lock_wait_seen(rig.db), what="the act has reached its last statement")
        for pid in [*dying.worker_pids(), dying.process.pid]:
            os.kill(pid, signal.SIGKILL)
        assert asking.answer().status == LOST
    wait_for(rig, lambda: no_open_transaction(rig.db), what="no transaction is left open on the server")

    assert everything(rig) == before
    answer = start_api().client().call(method, path, body, key=KEY)
    assert answer.status == DONE[what], answer
    assert rig.differences() == []


@pytest.mark.parametrize("what", sized(["grant"], soak=ACTIONS))
def test_retry_sees_action_committed_by_killed_api(rig: Rig, start_api: StartApi, what: str) -> None:
    rig.create()
    method, path, body = asked(rig, what)
    with Wire(rig.environment["FLEET_DATABASE_URL"]) as wire:
        dying = start_api(database_url=wire.url)
        client = dying.client()

        def kill() -> None:
            for pid in [*dying.worker_pids(), dying.process.pid]:
                os.kill(pid, signal.SIGKILL)

        wire.meanwhile = kill
        wire.arm(Cut.AFTER)
        assert client.call(method, path, body, key=KEY).status == LOST
        assert wire.cut.is_set()
    wait_for(rig, lambda: no_open_transaction(rig.db), what="no transaction is left open on the server")

    held = claim_setup.active_of(rig.db, "system")
    answer = start_api().client().call(method, path, body, key=KEY)
    if what == "delete":
        assert (held, answer.status) == ([], 404), answer
    else:
        assert (answer.status, [answer.body["uuid"]]) == (DONE[what], held), answer
        assert answer.body["limit_cpus"] == {"grant": 4, "change": 6}[what]
    assert claim_setup.active_of(rig.db, "system") == held
    assert rig.differences() == []


def no_open_transaction(db: Database) -> bool:
    time.sleep(LOOK_SECONDS)
    with db.read() as conn:
        return int(OPEN_TRANSACTIONS.run(conn).scalar_one()) == 0


def test_delete_of_locked_rows_reports_error_and_keeps_claim(rig: Rig, start_api: StartApi) -> None:
    method, path, _ = asked(rig, "delete")
    client = start_api().client()
    before = everything(rig)
    with open_transaction(rig.db) as conn:
        HOLD_CLUSTER.run(conn)
        answer = client.call(method, path)
        assert (answer.status, answer.code) == (500, "claim_delete_failed"), answer
        assert everything(rig) == before
    assert client.call("GET", path).status == 200
    assert client.call(method, path).status == 200
    assert rig.differences() == []


# --- database outages ------------------------------------------------------------------------------------------------


@pytest.fixture
def server() -> Iterator[MariaDBServer]:
    with MariaDBServer(required(MARIADB)) as started:
        yield started


@pytest.fixture
def breakable(tmp_path: Path, server: MariaDBServer, redis_url: str) -> Iterator[tuple[Rig, Api]]:
    made = Rig(tmp_path, server.url(server.create_database()), redis_url)
    with apis_of(made) as start:
        yield made, start()
    made.close()


@pytest.mark.parametrize("how", ["killed", pytest.param("hung", marks=pytest.mark.slow)])
def test_database_outage_is_not_reported_as_missing_claim(
    breakable: tuple[Rig, Api], server: MariaDBServer, how: str
) -> None:
    rig, api = breakable
    client = api.client()
    made = client.call("POST", CLAIMS, LIMITS)
    assert made.status == 201, made
    one = f"{CLAIMS}/{made.body['uuid']}"
    before = everything(rig)
    rig.db.close()
    if how == "killed":
        server.kill()
    else:
        server.pause()
    answers = [
        client.call(*request)
        for request in (
            ("GET", CLAIMS),
            ("GET", one),
            ("GET", f"{one}/events"),
            ("PUT", one, {"limit_cpus": 5}),
            ("DELETE", one),
            ("POST", CLAIMS, LIMITS),
        )[: 6 if how == "killed" else 3]
    ]
    (server.start if how == "killed" else server.resume)()
    rig.db.close()

    assert {(answer.status, answer.code) for answer in answers} == {(503, "database_unavailable")}, answers
    assert {answer.retry_after for answer in answers} == {"1"}
    api.wait_until_ready()
    assert client.call("GET", CLAIMS).body["items"] == [made.body]
    assert everything(rig) == before


@pytest.mark.parametrize("what", sized(["delete"], soak=ACTIONS))
def test_database_killed_mid_action_rolls_it_back(breakable: tuple[Rig, Api], server: MariaDBServer, what: str) -> None:
    rig, api = breakable
    rig.create()
    method, path, body = asked(rig, what)
    client = api.client()
    before = everything(rig)
    with contextlib.suppress(DBAPIError), open_transaction(rig.db) as conn:
        HOLD_CLUSTER.run(conn)
        asking = Asking(client, method, path, body, key=KEY)
        wait_for(rig, lambda: lock_wait_seen(rig.db), what="the act has reached its last statement")
        server.kill()
    answer = asking.answer()
    server.start()
    rig.db.close()

    assert (answer.status, answer.code, answer.retry_after) == (503, "database_unavailable", "1"), answer
    assert everything(rig) == before
    api.wait_until_ready()
    again = client.call(method, path, body, key=KEY)
    assert again.status == DONE[what], again
    assert rig.differences() == []


# --- the cascade -------------------------------------------------------------------------------------------------


def test_next_reconciler_finishes_interrupted_cascade(rig: Rig) -> None:
    cluster_config.store(rig.db, "CLEANER_DELAY_SECONDS", "0", by=FLEET)
    names = claim_setup.new_namespaces(rig.db, 5)
    uuids = sorted(claim_setup.granted(rig.db, name, 2, 64).uuid for name in names)
    for name in names:
        assert namespaces.delete(rig.db, name, by=FLEET)
    stays = claim_setup.granted(rig.db, "stays", 3, 64).uuid
    with open_transaction(rig.db) as conn:
        # Lock all remaining claims, because the reconciler skips a locked one after a timeout.
        for uuid in uuids[2:]:
            HOLD_CLAIM.run(conn, uuid=uuid)
        dying = rig.start("reconciler")
        wait_for(
            rig,
            lambda: left(rig) == [*uuids[2:], stays] and lock_wait_seen(rig.db),
            what="two of five claims are gone, and the third is waited for",
        )
        dying.kill()
        dying.wait(WAIT_SECONDS_MAX)
    wait_for(rig, lambda: no_open_transaction(rig.db), what="no transaction is left open on the server")
    assert (left(rig), claim_setup.claimed_cpus(rig.db)) == ([*uuids[2:], stays], 3 * 2 + 3)
    assert rig.differences() == []

    rig.start("reconciler")
    wait_for(rig, lambda: left(rig) == [stays], what="the next reconciler ends the cascade")
    assert claim_setup.claimed_cpus(rig.db) == 3
    recorded = fleet_setup.events_of(rig.db, "namespace claim deleted, capacity returned")
    for kind in ("claim", "namespace"):
        of_kind = [event for event in recorded if event["object_type"] == kind]
        assert sorted(json.loads(event["payload"])["claim"] for event in of_kind) == uuids
    assert rig.differences() == []


def left(rig: Rig) -> list[str]:
    found = {row["uuid"]: row["namespace"] for row in fleet_setup.rows(rig.db, "SELECT * FROM namespace_claims")}
    return sorted((uuid for uuid in found), key=lambda uuid: (found[uuid] == "stays", uuid))
