"""Clients that send conflicting requests through all APIs at once, and record the answers."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any
from uuid import uuid4

import httpx

from tests.servers import wait_until
from tests.support.races.client_history import Call

NODE_WITH_ONE_SLOT = "one-slot"
NODES = ("a0", "a1", "a2")
NODES_IN_ONE_RACK = ("b0", "b1", "b2")  # a rule locks them all, so the other races stay away
NAMESPACE_WITH_ONE_CPU = "one-cpu"
REPEATED = {"database_unavailable", "overloaded", "placement_busy", "unauthenticated"}
SECONDS_MAX = 180
PAUSE_SECONDS = 0.25


class RacingClients:
    """Side N of a race uses API N and node N. Instances are external, so no worker runs."""

    def __init__(self, apis: Sequence[httpx.Client], admin_key: str) -> None:
        self.history: list[Call] = []
        self._apis = apis
        self._admin_key = admin_key
        self._races = (self._last_slot, self._quota, self._unique_name, self._rack_rule, self._updates_and_delete)
        self._rounds = Counter[Callable[[], None]]()
        self._runs: list[Future[None]] = []
        for api in apis:
            self._log_in(api)

    @contextmanager
    def racing(self) -> Iterator[None]:
        over = threading.Event()

        def repeat(race: Callable[[], None]) -> None:
            while not over.wait(PAUSE_SECONDS):
                race()
                self._rounds[race] += 1

        with ThreadPoolExecutor(len(self._races)) as threads:
            self._runs = [threads.submit(repeat, race) for race in self._races]
            try:
                yield
            finally:
                over.set()
                for run in self._runs:
                    run.result()

    def wait_for_rounds(self, count: int) -> None:
        wanted = {race: self._rounds[race] + count for race in self._races}

        def is_done() -> bool:
            assert not any(run.done() for run in self._runs), "a client has given up"
            return all(self._rounds[race] >= wanted[race] for race in self._races)

        wait_until(is_done, seconds=SECONDS_MAX, what=f"{count} rounds of each race")

    def all_instances(self) -> list[dict[str, Any]]:
        found = []
        for query in ({"limit": 200}, {"limit": 200, "state": "deleted"}):
            while query.get("cursor", "") is not None:
                answer, _ = self._send(0, "GET", "/instances", params=query)
                page = answer.raise_for_status().json()
                found += page["items"]
                query["cursor"] = page["next_cursor"]
        return found

    def _last_slot(self) -> None:
        self._race_creates("last slot", placement={"node": NODE_WITH_ONE_SLOT})

    def _quota(self) -> None:
        self._race_creates("quota", namespace=NAMESPACE_WITH_ONE_CPU)

    def _unique_name(self) -> None:
        self._race_creates("unique name", name="only-one")

    def _rack_rule(self) -> None:
        tags = {"group": uuid4().hex}
        rule = {"resource": "virtual_machine", "operator": "has_not", "tags": tags, "within": "rack"}
        body = {"tags": tags, "placement_rules": [rule]}
        created = self._at_once(lambda side: self._create(side, placement={"node": NODES_IN_ONE_RACK[side]}))
        self._at_once(lambda side: self._call(side, "PATCH", created[side].uuid, body, f"rack rule/{tags['group']}"))
        self._at_once(lambda side: self._call(side, "DELETE", created[side].uuid))

    def _updates_and_delete(self) -> None:
        """No update may overwrite another. One instance in ten stays."""
        number = self._rounds[self._updates_and_delete]
        own_side = number % len(self._apis)
        uuid = self._create(own_side).uuid
        deleting_side = own_side if number % 10 else None
        self._at_once(lambda side: self._call(side, "PATCH", uuid))
        self._at_once(lambda side: self._call(side, "DELETE" if side == deleting_side else "PATCH", uuid))

    def _race_creates(self, subject: str, **fields: Any) -> None:
        prize = f"{subject}/{uuid4().hex}"
        for call in self._at_once(lambda side: self._create(side, prize, **fields)):
            if call.succeeded:  # a release that counted twice would let two win the next round
                self._at_once(lambda side, uuid=call.uuid: self._call(side, "DELETE", uuid))

    def _at_once(self, act: Callable[[int], Call]) -> list[Call]:
        with ThreadPoolExecutor(len(self._apis)) as threads:
            return list(threads.map(act, range(len(self._apis))))

    def _create(self, side: int, prize: str | None = None, **fields: Any) -> Call:
        body = {"cpus": 1, "memory_mb": 16, "disk_gb": 0, "external": True, "placement": {"node": NODES[side]}}
        call = self._call(side, "POST", None, body | fields, prize)
        assert prize or call.succeeded, call
        return call

    def _call(
        self, side: int, method: str, uuid: str | None, fields: dict[str, Any] | None = None, prize: str | None = None
    ) -> Call:
        mark = uuid4().hex
        body = None if method == "DELETE" else {**(fields or {}), "metadata": {mark: "written"}}
        headers = {"Idempotency-Key": mark} if method == "POST" else {}
        path = f"/instances/{uuid}" if uuid else "/instances"
        answer, attempts = self._send(side, method, path, json=body, headers=headers)
        assert answer.status_code != 400, answer.text
        call = Call(
            method=method,
            mark=mark,
            uuid=uuid or answer.json().get("uuid"),
            status=answer.status_code,
            prize=prize,
            code=answer.json().get("code"),
            attempts=attempts,
            answered_at=time.time(),
        )
        self.history.append(call)
        return call

    def _send(self, side: int, method: str, path: str, **options: Any) -> tuple[httpx.Response, int]:
        """Return the final answer and the number of attempts. Each attempt goes to the next API."""
        deadline = time.monotonic() + SECONDS_MAX
        attempts = 0
        while time.monotonic() < deadline:
            api = self._apis[(side + attempts) % len(self._apis)]
            attempts += 1
            with suppress(httpx.TransportError):
                answer = api.request(method, path, **options)
                if answer.json().get("code") not in REPEATED:
                    return answer, attempts
                if answer.status_code == 401:
                    self._log_in(api)
            time.sleep(PAUSE_SECONDS)
        raise TimeoutError(f"{method} {path}: no final answer within {SECONDS_MAX} s")

    def _log_in(self, api: httpx.Client) -> None:
        answer = api.post("/auth", json={"namespace": "system", "key": self._admin_key})
        if answer.is_success:
            api.headers["Authorization"] = f"Bearer {answer.json()['token']}"
