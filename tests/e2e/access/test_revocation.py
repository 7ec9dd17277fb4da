"""After a revocation returns, no process accepts the revoked credential.

Several processes get requests with the old token while it is revoked. A request is a violation if it starts after the
revocation's response and succeeds.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime, timedelta
from http.client import HTTPConnection
from typing import Any

import httpx
import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.model.access.actor import FLEET
from fleet.services.access.authentication import CACHE_SECONDS, REVOCATION_SECONDS, Authenticator, hashed
from tests.servers import HOST, wait_until
from tests.support.api.authenticator_setup import HERE, SECRET, Clock, Counted
from tests.support.api.served import ANSWER_SECONDS_MAX, METRICS, As, Names, Served, calling_from, served_on, somewhere

pytestmark = pytest.mark.system

WORKERS = 4
HAMMERS = 6
AFTER_SECONDS = 1.5
BEFORE_REQUESTS = 60
GRACES = (4, 16, 64, 256)
"""Grace periods in seconds. The next is tried if one ends before the old secret is used."""


@pytest.fixture(scope="module")
def crowd(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """An API of many processes."""
    with served_on(request, tmp_path_factory.mktemp("crowd"), workers=WORKERS) as running:
        yield running


class Hammering:
    """Sends requests with one token to all processes until stopped, and records their start times."""

    def __init__(self, served: Served, token: str, method: str, path: str, body: Any = None) -> None:
        self._served = served
        self._request = (method, path, body)
        self._headers = {"Authorization": f"Bearer {token}"}
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self.seen: list[tuple[float, int]] = []

    def hammer(self) -> None:
        method, path, body = self._request
        address = somewhere()
        while not self._stop.is_set():
            # A new connection now and then: the kernel gives it to any of the processes.
            with calling_from(self._served, address) as client:
                for _ in range(5):
                    began = time.monotonic()
                    status = client.request(method, path, json=body, headers=self._headers).status_code
                    with self._lock:
                        self.seen.append((began, status))

    def begun(self, since: float) -> int:
        """How many requests that began after `since` are answered."""
        with self._lock:
            return sum(1 for began, _status in self.seen if began > since)

    def successes(self, since: float) -> int:
        with self._lock:
            return sum(1 for began, status in self.seen if began > since and status < 300)

    def around(self, revoke: Callable[[], httpx.Response]) -> tuple[httpx.Response, float]:
        """Revoke under load. Return the response and its arrival time."""
        with ThreadPoolExecutor(HAMMERS) as pool:
            hammers = [pool.submit(self.hammer) for _ in range(HAMMERS)]
            try:
                wait_until(
                    lambda: self.successes(0.0) >= BEFORE_REQUESTS,
                    seconds=120,
                    what="the token lets enough requests in",
                )
                answer = revoke()
                answered = time.monotonic()
                time.sleep(AFTER_SECONDS)
                # On a busy machine no request may fall within that time.
                wait_until(
                    lambda: self.begun(answered) > HAMMERS, seconds=60, what="enough requests begin after the answer"
                )
            finally:
                self._stop.set()
            for hammer in hammers:
                hammer.result(60)
        return answer, answered


def assert_gone(hammering: Hammering, revoke: Callable[[], httpx.Response], status: int) -> None:
    answer, answered = hammering.around(revoke)

    assert answer.status_code == status, answer.text
    after = [code for began, code in hammering.seen if began > answered]
    assert len(after) > HAMMERS
    assert set(after) <= {401, 429}, f"{hammering.successes(answered)} of {len(after)} were accepted"


def test_deleted_key_is_refused_by_every_process(crowd: Served, new_name: Names) -> None:
    name = new_name("ns")
    with crowd.namespace(name) as owner, crowd.admin() as admin:
        hammering = Hammering(crowd, owner.token, "GET", "/instances")

        assert_gone(hammering, lambda: admin.delete(f"/auth/namespaces/{name}/keys/first"), 204)


def test_old_secret_of_rotated_key_is_refused_by_every_process(crowd: Served, new_name: Names) -> None:
    name = new_name("ns")
    with crowd.namespace(name) as owner:
        hammering = Hammering(crowd, owner.token, "GET", "/instances")

        # The owner rotates its own key, which revokes the token of that request.
        assert_gone(hammering, lambda: owner.post(f"/auth/namespaces/{name}/keys/first/rotate", {}), 201)


def test_deleted_namespace_tokens_are_refused_by_every_process(crowd: Served, new_name: Names) -> None:
    name = new_name("ns")
    with crowd.namespace(name) as owner, crowd.admin() as admin:
        hammering = Hammering(crowd, owner.token, "GET", "/instances")

        assert_gone(hammering, lambda: admin.delete(f"/auth/namespaces/{name}"), 204)


@pytest.mark.parametrize(("method", "path", "status"), [("POST", "/token", 201), ("DELETE", "/token", 204)])
def test_replaced_node_token_is_refused_by_every_process(
    crowd: Served, new_name: Names, method: str, path: str, status: int
) -> None:
    node = new_name("n")
    crowd.node(node)
    with crowd.admin() as admin:
        token = admin.post(f"/nodes/{node}/token").json()["token"]
        hammering = Hammering(crowd, token, "PUT", f"/nodes/{node}/metrics", {"metrics": METRICS})

        assert_gone(hammering, lambda: admin.call(method, f"/nodes/{node}{path}"), status)


def test_removed_node_token_is_refused_by_every_process(crowd: Served, new_name: Names) -> None:
    node = new_name("n")
    crowd.node(node)
    with crowd.admin() as admin:
        token = admin.post(f"/nodes/{node}/token").json()["token"]
        hammering = Hammering(crowd, token, "GET", "/operations")

        assert_gone(hammering, lambda: admin.delete(f"/nodes/{node}"), 204)


def test_retried_revocation_returns_only_after_it_takes_effect(crowd: Served, new_name: Names) -> None:
    name, ledger = new_name("ns"), Database(crowd.database_url)
    with crowd.namespace(name) as owner, crowd.admin() as admin:
        hammering = Hammering(crowd, owner.token, "GET", "/instances")

        def is_deleted() -> bool:
            return not namespace_keys.credentials(ledger, name, "first")

        def twice() -> httpx.Response:
            path = f"/auth/namespaces/{name}/keys/first"
            with closing(HTTPConnection(HOST, crowd.port, timeout=ANSWER_SECONDS_MAX)) as deaf:
                deaf.request("DELETE", path, headers=admin.headers)  # its answer is never read
                wait_until(is_deleted, seconds=60, what="the key is deleted")
            return admin.delete(path)

        assert_gone(hammering, twice, 404)
    ledger.close()


class SlowLedger:
    """A slow ledger: the key is deleted and more time passes before a read returns."""

    def __init__(self, database: Database, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
        self._read = namespace_keys.credentials
        self._database, self._clock = database, clock
        self.delete_during_read = False
        monkeypatch.setattr(namespace_keys, "credentials", self.credentials)

    def credentials(self, *arguments: Any, **more: Any) -> list[namespace_keys.Credential]:
        found = self._read(*arguments, **more)
        if self.delete_during_read:
            namespace_keys.delete_key(self._database, "tenant", "k1", by=FLEET)
            self._clock.now += REVOCATION_SECONDS
        return found


def test_slow_read_does_not_extend_cache_lifetime(ledger_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from fleet.ledger.db.migrate import migrate

    database, clock = Database(ledger_url), Clock()
    migrate(database)
    namespaces.create(database, "tenant", by=FLEET)
    namespace_keys.create_key(database, "tenant", "k1", namespace_keys.KeySecret(hashed("k1.secret")), by=FLEET)
    authenticator = Authenticator(database, secret=SECRET, clock=clock, elapsed=clock, failures=Counted())
    token = authenticator.login("tenant", "k1.secret", HERE).token
    slow = SlowLedger(database, clock, monkeypatch)
    slow.delete_during_read = True

    # This request started before the delete returned, so it is accepted. Later ones must not be.
    assert authenticator.verify(token, HERE).namespace == "tenant"

    assert authenticator.cached(token) is None
    database.close()


def test_revocation_wait_exceeds_cache_lifetime() -> None:
    assert REVOCATION_SECONDS >= CACHE_SECONDS * 1.05


@pytest.mark.timeout(600)
def test_old_key_and_its_tokens_work_until_grace_ends(crowd: Served, new_name: Names) -> None:
    assert any(worked_and_ended(crowd, new_name("ns"), seconds) for seconds in GRACES)


def worked_and_ended(crowd: Served, name: str, seconds: int) -> bool:
    """Return whether the old secret's token worked during the grace period. It may fail only afterwards."""
    with crowd.admin() as admin, crowd.namespace(name) as owner:
        rotated = owner.post(f"/auth/namespaces/{name}/keys/first/rotate", {"grace_seconds": seconds}).json()
        ends, began = (datetime.fromisoformat(rotated[at]) for at in ("former_ends_at", "created_at"))
        assert ends - began == timedelta(seconds=seconds)
        worked = owner.get("/instances").status_code == 200
        with As.login(crowd.url, name, rotated["key"]) as fresh:
            wait_until(lambda: owner.get("/instances").status_code != 200, seconds=seconds + 60, what="the grace ends")
            assert crowd.now() >= ends
            (listed,) = admin.get(f"/auth/namespaces/{name}/keys").json()["items"]
            assert listed["former_ends_at"] is None
            assert fresh.get("/instances").status_code == 200
    return worked
