"""What tenants do to a large fleet: steady creates and deletes, and a flood."""

import asyncio
import json
import re
import ssl
import threading
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any
from uuid import uuid4

import uvloop

from fleet.client import Client, Response, Unreachable
from tests.servers import HOST

TRIES_MAX = 20
FLOOD_PAUSE_SECONDS = 0.5  # after a refusal; less than the API asks for
ANSWER_SECONDS_MAX = 120
SMALL_GUEST = {"cpus": 1, "memory_mb": 1024, "disk_gb": 1}


@dataclass
class SteadyTenant:
    """Creates an instance and deletes a random one in a fixed rhythm. `uuids` are those that it must have."""

    client: Client  # of all API hosts
    uuids: list[str]
    options: Mapping[str, Any]  # of its creates
    requests: list[tuple[float, float]] = field(default_factory=list)  # the start and duration of each, with retries
    refusals: int = 0

    def run(self, stop: threading.Event, period_seconds: float) -> None:
        random = Random(self.client.namespace)
        due_at = time.monotonic() + random.uniform(0, period_seconds)
        with self.client:
            while not stop.wait(due_at - time.monotonic()):
                due_at = max(due_at + period_seconds, time.monotonic())
                cpus = random.choice((1, 2, 4, 8))
                body = {"cpus": cpus, "memory_mb": 2048 * cpus, "disk_gb": 20, **self.options}
                created = self._call("POST", "/instances", body, key=str(uuid4()))
                assert created.status == 201, created.sentence()
                self.uuids.append(created.body["uuid"])
                doomed = self.uuids.pop(random.randrange(len(self.uuids)))
                deleted = self._call("DELETE", f"/instances/{doomed}")
                assert deleted.ok, deleted.sentence()

    def _call(self, method: str, path: str, body: Any = None, key: str = "") -> Response:
        """The client changes to the next host if one does not answer."""
        began = time.monotonic()
        for _ in range(TRIES_MAX):
            try:
                answer = self.client.send(method, path, body, idempotency_key=key)
            except Unreachable:
                continue
            self.refusals += answer.repeats
            self.requests.append((began, time.monotonic() - began))
            return answer
        raise TimeoutError(f"{method} {path} got no answer in {TRIES_MAX} tries")


@dataclass
class FloodResult:
    created: list[str] = field(default_factory=list)
    seconds: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))  # by status, code and header


def flood(port: int, ca_file: Path, tokens: Sequence[str], connections: int, seconds: float) -> FloodResult:
    """One tenant creates and the other lists, each on half of the connections. Run this in a process of its own."""
    creator, reader = tokens
    requests = [_request("POST", "/instances", creator, SMALL_GUEST), _request("GET", "/instances?limit=500", reader)]
    tls = ssl.create_default_context(cafile=ca_file)
    result = FloodResult()
    deadline = time.monotonic() + seconds

    async def client(request: bytes) -> None:
        incoming, outgoing = await asyncio.open_connection(HOST, port, ssl=tls)
        with closing(outgoing):
            while time.monotonic() < deadline:
                began = time.monotonic()
                outgoing.write(request)
                status, retry_after, body = await asyncio.wait_for(_response(incoming), ANSWER_SECONDS_MAX)
                outcome = str(status)
                if status >= 400:
                    outcome += f" {json.loads(body)['code']}, Retry-After {retry_after}"
                result.seconds[outcome].append(time.monotonic() - began)
                if status == 201:
                    result.created.append(json.loads(body)["uuid"])
                elif status >= 400:
                    await asyncio.sleep(FLOOD_PAUSE_SECONDS)

    async def all_clients() -> None:
        await asyncio.gather(*(client(requests[number % 2]) for number in range(connections)))

    uvloop.run(all_clients())
    return result


def _request(method: str, path: str, token: str, body: Any = None) -> bytes:
    content = "" if body is None else json.dumps(body)
    headers = f"Host: {HOST}\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n"
    return f"{method} {path} HTTP/1.1\r\n{headers}Content-Length: {len(content)}\r\n\r\n{content}".encode()


async def _response(incoming: asyncio.StreamReader) -> tuple[int, str | None, bytes]:
    """Return the status, `Retry-After` and the body. A full client would take the cores from the API."""
    head = (await incoming.readuntil(b"\r\n\r\n")).decode().lower()
    headers = dict(re.findall(r"\r\n([\w-]+): ([^\r]*)", head))
    body = await incoming.readexactly(int(headers["content-length"]))
    return int(head.split()[1]), headers.get("retry-after"), body
