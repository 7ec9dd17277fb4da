"""The overload guard around an application whose requests last until the test ends them."""

import asyncio
import json
import time
from collections import Counter
from functools import wraps
from pathlib import Path
from types import SimpleNamespace

import anyio.to_thread
import httpx
import jwt
import pytest

from fleet.api import overload
from fleet.api.metrics import PROBLEMS
from fleet.api.overload import FLOOD_PLACES, PLACES, PLACES_RESERVED, READS_AT_ONCE, OverloadGuard, release_place
from fleet.model.access.rights import Rights, Role
from fleet.release import RELEASE
from fleet.services.access.caller import Caller
from tests.support.api.api_client import ADMIN, TOKEN, admin_on_sqlite

SECRET = "s" * 32
NODE_TOKEN = "fleet-node.n1.secret"
YEAR_2100 = 4_102_444_800
HALF = PLACES // 2
THIRD = PLACES // 3


def token_of(namespace: str, *, key: str = "k", secret: str = SECRET, expires: int = YEAR_2100) -> str:
    return jwt.encode({"ns": namespace, "key": key, "made": 1, "exp": expires}, secret)


def in_event_loop(test):
    @wraps(test)
    def run(*args, **kwargs):
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), 60))

    return run


class Api:
    def __init__(self) -> None:
        self.is_behind = False
        self.method = "POST"
        self.address = "192.0.2.1"
        self.started: list[str] = []  # the tokens of the requests that reached the application
        self.verified: dict[str, Caller] = {}  # by token
        self.sent: list[dict] = []
        self.finish = asyncio.Event()
        self.requests: list[asyncio.Task] = []
        self._guard = OverloadGuard(self._application, lambda: self.is_behind)

    async def _application(self, scope, _receive, send) -> None:
        self.started.append(scope["token"])
        if scope["path"] == "/download":
            await send({"type": "http.response.start", "status": 200})
        if scope["path"] == "/upload":
            release_place(scope)
        await self.finish.wait()
        if scope["path"] == "/bug":
            raise RuntimeError
        await send({"type": "http.response.body"})

    async def _send(self, message: dict) -> None:
        self.sent.append(message)

    async def request(self, token: str, count: int = 1, path: str = "/instances", kind: str = "http") -> int:
        """Send requests at once, and return how many were refused after one turn of the event loop."""
        context = SimpleNamespace(settings=SimpleNamespace(api_trusted_proxies=()))
        authenticator = SimpleNamespace(secret=SECRET, last_time=1000, cached=self.verified.get)
        state = SimpleNamespace(authenticator=authenticator, context=context)
        headers = [(b"authorization", f"Bearer {token}".encode())]
        scope = {
            "type": kind,
            "app": SimpleNamespace(state=state),
            "client": (self.address, 1024),
            "method": self.method,
            "path": path,
            "headers": headers,
            "token": token,
        }
        requests = [asyncio.create_task(self._guard(dict(scope), None, self._send)) for _ in range(count)]
        self.requests += requests
        await asyncio.sleep(0)
        return sum(request.done() for request in requests)

    async def until_started(self, count: int) -> None:
        while len(self.started) < count:  # noqa: ASYNC110 - in_event_loop limits the wait
            await asyncio.sleep(0)

    async def fill_every_place(self) -> None:
        for number in range(PLACES):
            await self.request(token_of(f"tenant-{number}"))


@in_event_loop
async def test_excess_is_refused_at_once_without_reaching_the_application() -> None:
    api = Api()

    assert await api.request(token_of("a"), HALF + 1) == 1

    start, body = api.sent
    assert len(api.started) == HALF
    assert start["status"] == 503
    assert (b"retry-after", b"2") in start["headers"]
    assert json.loads(body["body"])["code"] == "overloaded"


@in_event_loop
async def test_two_floods_get_a_third_each_and_leave_room() -> None:
    api = Api()

    for _ in range(PLACES):
        await api.request(token_of("other"))
        await api.request(token_of("flood"))

    assert Counter(api.started) == {token_of("other"): 64, token_of("flood"): 64}
    assert await api.request(token_of("third"), 32) == 0


@pytest.mark.parametrize(
    ("token", "path", "kind"),
    [
        (NODE_TOKEN, "/nodes/n1/calls/ping", "http"),
        (NODE_TOKEN, "/images/files/abc", "http"),
        ("", "/healthz", "http"),
        ("", "/readyz", "http"),
        ("", "/metrics", "http"),
        (token_of("a"), "/instances/web/attach", "websocket"),
    ],
)
@in_event_loop
async def test_nodes_and_probes_are_neither_refused_nor_delayed(token: str, path: str, kind: str) -> None:
    api = Api()
    await api.fill_every_place()
    api.is_behind = True

    assert await api.request(token, PLACES, path, kind) == 0
    assert api.started.count(token) == PLACES


@in_event_loop
async def test_an_operator_of_system_cannot_take_the_places_of_the_admin() -> None:
    api = Api()
    token = token_of("system", key="contractor")
    api.verified[token] = Caller(namespace="system", key="contractor", rights=Rights(Role.OPERATOR))
    await api.request(token)
    api.verified.clear()

    assert await api.request(token, PLACES) > 0

    assert await api.request(token_of("system"), PLACES_RESERVED) == 0


@in_event_loop
async def test_the_admin_can_log_in_and_act_when_no_place_is_free() -> None:
    api = Api()
    await api.fill_every_place()

    assert await api.request(token_of("late")) == 1
    assert await api.request("", PLACES_RESERVED + 1, "/auth") == 1
    assert await api.request(token_of("system"), PLACES_RESERVED + 1) == 1


@pytest.mark.parametrize(
    "token",
    [token_of("a", secret="x" * 32), token_of("a", expires=1), NODE_TOKEN, "ü", "x" * 5000],
    ids=["forged", "expired", "of a node", "not ASCII", "too long"],
)
@in_event_loop
async def test_invalid_tokens_share_the_places_of_requests_without_one(token: str) -> None:
    api = Api()

    assert await api.request(token, PLACES) == PLACES - THIRD
    assert await api.request("") == 1
    assert await api.request(token_of("a")) == 0


@in_event_loop
async def test_one_address_cannot_keep_others_from_logging_in() -> None:
    api = Api()
    for _ in range(2):  # the second time with the places that the first has given back
        api.address = "192.0.2.1"
        assert await api.request("", PLACES, "/auth") == PLACES - THIRD
        api.address = "192.0.2.2"
        assert await api.request("", PLACES_RESERVED, "/auth") == 0
        api.finish.set()
        await asyncio.gather(*api.requests)
        api.finish.clear()


@pytest.mark.parametrize("path", ["/download", "/upload"])
@in_event_loop
async def test_streams_are_no_load(path: str) -> None:
    assert await Api().request(token_of("a"), 2 * PLACES, path) == 0


@pytest.mark.parametrize("path", ["/instances", "/bug", "/download", "/upload"])
@pytest.mark.parametrize("is_cancelled", [False, True])
@in_event_loop
async def test_each_place_is_given_back_once(path: str, is_cancelled: bool) -> None:
    api = Api()
    await api.request(token_of("a"), 10, path)
    if is_cancelled:
        for request in api.requests:
            request.cancel()
    api.finish.set()
    await asyncio.gather(*api.requests, return_exceptions=True)
    api.finish.clear()

    assert await api.request(token_of("a"), PLACES) == HALF


@in_event_loop
async def test_requests_wait_while_work_queues(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "TURN_SECONDS_MAX", 3600)
    api = Api()
    api.is_behind = True

    assert await api.request(token_of("a"), 64) == 0
    for _ in range(100):
        await asyncio.sleep(0)
    assert api.started == []

    api.is_behind = False
    later = token_of("a", expires=YEAR_2100 + 1)
    await api.request(later)
    await api.until_started(65)
    assert api.started[-1] == later


@in_event_loop
async def test_request_without_a_turn_is_refused_while_the_threads_stay_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "TURN_SECONDS_MAX", 0)
    monkeypatch.setattr(overload, "BUSY_TURN_SECONDS_MAX", 3600)
    monkeypatch.setattr(overload, "WAIT_SECONDS_MAX", 0.01)
    for _ in range(overload.BUSY_THREADS):
        anyio.to_thread.current_default_thread_limiter().acquire_on_behalf_of_nowait(object())
    api = Api()
    api.is_behind = True

    await api.request(token_of("a"), 3)
    await asyncio.gather(*api.requests)

    assert api.started == []
    assert [message["status"] for message in api.sent if "status" in message] == [503] * 3
    api.is_behind = False
    assert await api.request(token_of("a"), PLACES) == HALF


@in_event_loop
async def test_further_reads_wait_for_the_running_ones_of_their_namespace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "READ_SECONDS_MAX", 3600)
    api = Api()
    api.method = "GET"

    assert await api.request(token_of("a"), 64) == 0
    await api.request(token_of("other"))
    await api.until_started(READS_AT_ONCE + 1)
    for _ in range(100):
        await asyncio.sleep(0)
    assert Counter(api.started) == {token_of("a"): READS_AT_ONCE, token_of("other"): 1}

    api.finish.set()
    await api.until_started(65)


@in_event_loop
async def test_reads_that_last_long_let_the_next_ones_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "READ_SECONDS_MAX", 0.01)
    api = Api()
    api.method = "GET"

    await api.request(token_of("a"), 3 * READS_AT_ONCE)
    await api.until_started(3 * READS_AT_ONCE)

    assert api.sent == []


@pytest.mark.parametrize(
    ("token", "path"),
    [
        (token_of("a"), "/instances/web/console"),
        (token_of("a"), "/sf/instances/web/consoledata"),
        ("", "/sf/instances"),
    ],
    ids=["console", "console under /sf", "no token"],
)
@in_event_loop
async def test_reads_that_wait_for_a_node_or_a_stranger_hold_up_no_other_request(token: str, path: str) -> None:
    api = Api()
    api.method = "GET"
    await api.request(token, 2 * READS_AT_ONCE, path)

    api.method = "POST"
    await api.request(token)

    assert len(api.started) == 2 * READS_AT_ONCE + 1


@in_event_loop
async def test_others_pass_a_flood_while_work_queues(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "TURN_SECONDS_MAX", 0.001)
    monkeypatch.setattr(overload, "FLOOD_PAUSE_SECONDS_MAX", 3600)
    api = Api()
    api.is_behind = True

    await api.request(token_of("flood"), HALF)
    await api.request(token_of("other"), FLOOD_PLACES)
    await api.until_started(FLOOD_PLACES)

    assert api.started == [token_of("other")] * FLOOD_PLACES
    api.is_behind = False
    await api.until_started(HALF + FLOOD_PLACES)


@in_event_loop
async def test_others_pass_a_flood_while_the_event_loop_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "FLOOD_PAUSE_SECONDS_MAX", 3600)
    api = Api()
    api.is_behind = True
    await api.request(token_of("flood"), HALF)
    await api.request(token_of("other"))
    api.is_behind = False

    for _ in range(20):
        time.sleep(1.5 * overload.ROUND_SECONDS_MAX)  # noqa: ASYNC251 - like a thread that holds the interpreter
        await asyncio.sleep(0)

    assert api.started == [token_of("other")]
    await api.until_started(HALF + 1)


@in_event_loop
async def test_namespaces_take_turns_even_if_the_work_never_stops_queueing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "TURN_SECONDS_MAX", 0.001)
    monkeypatch.setattr(overload, "FLOOD_PAUSE_SECONDS_MAX", 0)
    api = Api()
    api.is_behind = True

    await api.request(token_of("flood"), HALF)
    await api.request(token_of("other"))
    await api.until_started(2)

    assert api.started[:2] == [token_of("flood"), token_of("other")]


def test_real_api_stores_nothing_of_a_refused_request_and_serves_a_node(tmp_path: Path) -> None:
    with admin_on_sqlite(tmp_path) as admin:
        admin.post("/nodes", {"name": "n1", "backend": "simulated"})
        as_node = {"Authorization": f"Bearer {admin.post('/nodes/n1/token').json()['token']}"}
        authenticator = admin.client.app.state.authenticator
        signed = token_of("system", secret=authenticator.secret)  # the guard would not know the rig's own token
        authenticator.cached = {TOKEN: ADMIN, signed: ADMIN}.get
        as_admin = {"Authorization": f"Bearer {signed}"}
        refusals_before = PROBLEMS.labels("overloaded")._value.get()

        async def flood() -> list[int]:
            threads = anyio.to_thread.current_default_thread_limiter()
            transport = httpx.ASGITransport(admin.client.app)
            async with httpx.AsyncClient(transport=transport, base_url="http://api", headers=as_admin) as client:
                threads.total_tokens = 1
                async with threads:  # so no request of the flood can end
                    posts = [client.post("/auth/namespaces", json={"name": f"n{at}"}) for at in range(HALF + 1)]
                    requests = [asyncio.create_task(post) for post in posts]
                    first = await next(asyncio.as_completed(requests))
                    assert first.json()["code"] == "overloaded"
                    answer = await client.post(f"/nodes/n1/calls/ping@{RELEASE}", json={}, headers=as_node)
                    assert answer.status_code == 200
                    assert (await client.get("/healthz")).status_code == 200
                return [answer.status_code for answer in await asyncio.gather(*requests)]

        statuses = admin.client.portal.call(flood)

        assert Counter(statuses) == {201: HALF, 503: 1}
        stored = {namespace["name"] for namespace in admin.get("/auth/namespaces?limit=500").json()["items"]}
        assert stored == {"system"} | {f"n{at}" for at, status in enumerate(statuses) if status == 201}
        assert PROBLEMS.labels("overloaded")._value.get() == refusals_before + 1
