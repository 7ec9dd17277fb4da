"""Closed-loop create clients: separate processes, plain http.client, keep-alive."""

from __future__ import annotations

import functools
import http.client
import itertools
import json
import multiprocessing
import random
import secrets
import ssl
import statistics
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Barrier, Event
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
CREATED = 201
ANSWER_SECONDS_MAX = 30
START_SECONDS_MAX = 60
BODY: Mapping[str, Any] = {"cpus": 2, "memory_mb": 4096, "disk_gb": 20}
SIZES = [
    {"cpus": cpus, "memory_mb": memory_mb, "disk_gb": disk_gb}
    for cpus, memory_mb, disk_gb in itertools.product((1, 2, 3, 4), (1024, 2048, 4096, 8192), (10, 40))
]
Bodies = Callable[[int, int], Mapping[str, Any]]
"""Maps a client number and n to the body of that client's n-th create. No n repeats in a later call of `drive`."""
_first_numbers = itertools.count(step=10**6)


@dataclass(frozen=True, slots=True)
class Load:
    """The results of one round. Times are in seconds; only 201 responses count."""

    seconds: float
    times: Sequence[float]
    other: Counter[str] = field(default_factory=Counter)
    late: int = 0  # creates that ended after the measured time; they have cost processor time too

    @property
    def per_second(self) -> float:
        """Creates per second over the measured time."""
        return len(self.times) / self.seconds

    def percentile_ms(self, percent: int) -> float:
        """Milliseconds of a create, nearest rank."""
        ordered = sorted(self.times)
        return ordered[max(0, -(-len(ordered) * percent // 100) - 1)] * 1000 if ordered else float("nan")

    def __str__(self) -> str:
        others = f", others {dict(self.other)}" if self.other else ""
        return (
            f"{self.per_second:.0f}/s, p50 {self.percentile_ms(50):.2f} ms, p99 {self.percentile_ms(99):.2f} ms{others}"
        )


@dataclass(frozen=True, slots=True)
class _Signals:
    """Shared signals that start and stop all clients together."""

    gate: Barrier
    over: Event
    warm_s: float


def plain(_client: int, _nth: int) -> Mapping[str, Any]:
    """Use the same request every time, without constraints."""
    return BODY


def mixed(client: int, nth: int) -> Mapping[str, Any]:
    """Use one of the `SIZES` at random, the same one in each run."""
    return {**BODY, **random.Random(f"{client} {nth}").choice(SIZES)}


def _named(bodies: Bodies, client: int, nth: int) -> Mapping[str, Any]:
    return {"name": f"bench-{client}-{nth}", **bodies(client, nth)}


def drive(
    port: int,
    *tokens: str,
    clients: int,
    seconds: float,
    warm_s: float = 1.0,
    bodies: Bodies = plain,
    certificate: Path | None = None,
    sends_keys: bool = False,
) -> Load:
    """Run clients for `warm_s` unmeasured and `seconds` measured. They get the tokens in turn.

    With a certificate, they use TLS. With `sends_keys`, each request has an idempotency key, as from the Python client.
    """
    context = multiprocessing.get_context("fork")
    signals = _Signals(context.Barrier(clients + 1), context.Event(), warm_s)
    ends: list[Connection] = []
    processes = []
    first = next(_first_numbers)
    for number in range(clients):
        ours, theirs = context.Pipe(duplex=False)
        asked = map(functools.partial(_named, bodies, number), itertools.count(first))
        if certificate is None:
            connection = http.client.HTTPConnection(HOST, port, timeout=ANSWER_SECONDS_MAX)
        else:
            tls = ssl.create_default_context(cafile=certificate)
            connection = http.client.HTTPSConnection(HOST, port, timeout=ANSWER_SECONDS_MAX, context=tls)
        token = tokens[number % len(tokens)]
        process = context.Process(
            target=functools.partial(_client, sends_keys=sends_keys),
            args=(connection, token, signals, theirs, asked),
            daemon=True,
        )
        process.start()
        theirs.close()
        ends.append(ours)
        processes.append(process)
    signals.gate.wait(START_SECONDS_MAX)
    time.sleep(warm_s + seconds)
    signals.over.set()
    times: list[float] = []
    other: Counter[str] = Counter()
    late = 0
    for end in ends:
        if not end.poll(ANSWER_SECONDS_MAX * 2):
            raise TimeoutError("a client did not come back")
        found, counted, own_late = end.recv()
        late += own_late
        times += found
        other.update(counted)
    for process in processes:
        process.join(ANSWER_SECONDS_MAX)
    return Load(seconds, times, other, late)


def joined(turns: Sequence[Load]) -> Load:
    times = [seconds for turn in turns for seconds in turn.times]
    other = sum((turn.other for turn in turns), Counter())
    return Load(sum(turn.seconds for turn in turns), times, other, sum(turn.late for turn in turns))


def median_of(rounds: Sequence[Load]) -> Load:
    """Return the round with the median create rate."""
    middle = statistics.median_low([one.per_second for one in rounds])
    return next(one for one in rounds if one.per_second == middle)


def _client(
    connection: http.client.HTTPConnection,
    token: str,
    signals: _Signals,
    answers: Connection,
    asked: Iterator[Mapping[str, Any]],
    *,
    sends_keys: bool,
) -> None:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection.connect()
    times: list[float] = []
    other: Counter[str] = Counter()
    signals.gate.wait(START_SECONDS_MAX)
    late = 0
    begin = time.perf_counter() + signals.warm_s
    while not signals.over.is_set():
        body = json.dumps(next(asked)).encode()
        if sends_keys:
            headers["Idempotency-Key"] = secrets.token_hex(16)
        started = time.perf_counter()
        connection.request("POST", "/instances", body, headers)
        response = connection.getresponse()
        content = response.read()
        ended = time.perf_counter()
        if signals.over.is_set():
            late = 1 if response.status == CREATED else 0
            break
        if started < begin:
            continue
        if response.status == CREATED:
            times.append(ended - started)
        else:
            other[_code(response.status, content)] += 1
    connection.close()
    answers.send((times, other, late))


def _code(status: int, content: bytes) -> str:
    try:
        return f"{status} {json.loads(content)['code']}"
    except (ValueError, KeyError, TypeError):
        return str(status)
