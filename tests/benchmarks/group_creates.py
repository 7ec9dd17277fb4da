"""Groups of 100 beside plain mixed creates. Each has 1,000 nodes, and both fleets fill at the same pace."""

import http.client
import json
import secrets
import statistics
from collections.abc import Iterable
from contextlib import ExitStack, closing
from dataclasses import replace
from itertools import count, islice

import psutil

from tests.benchmarks.create_comparison import TENANTS, WARM_SECONDS, Variant, start
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import ANSWER_SECONDS_MAX, CREATED, HOST, mixed
from tests.benchmarks.peer import TURNS_PER_ROUND
from tests.benchmarks.stage import ProcessorTime, stage
from tests.servers import MariaDBServer

NODES = 1000
MEMBERS = 100
WARM_GROUPS = 8


def beside_single_creates(server: MariaDBServer, pace: Pace) -> list[Figure]:
    rounds, seconds = pace
    database = psutil.Process(server.pid)
    numbers = count()
    single_ms = []
    grouped_ms = []
    with ExitStack() as stack:
        single = replace(start(stack, stack.enter_context(stage(server)), NODES, tenants=TENANTS), bodies=mixed)
        grouped = start(stack, stack.enter_context(stage(server)), NODES, tenants=TENANTS)
        single.drive(CLIENTS, WARM_SECONDS)
        _create_groups(grouped, islice(numbers, WARM_GROUPS))
        for _ in range(rounds * TURNS_PER_ROUND):
            spent = ProcessorTime([*single.processes, database])
            load = single.drive(CLIENTS, seconds / TURNS_PER_ROUND)
            created = len(load.times) + load.late
            single_ms.append(1000 * spent.seconds() / created)

            groups = max(1, round(created / MEMBERS))
            spent = ProcessorTime([*grouped.processes, database])
            _create_groups(grouped, islice(numbers, groups))
            grouped_ms.append(1000 * spent.seconds() / (groups * MEMBERS))
    of_single = statistics.mean(single_ms)
    of_member = statistics.mean(grouped_ms)
    return [
        Figure(name=f"processor time of a mixed create, {CLIENTS} clients", value=of_single, unit="ms"),
        Figure(name=f"processor time of a member, --count {MEMBERS}", value=of_member, unit="ms"),
        Figure(name="processor time: a member / a mixed create", value=of_member / of_single, unit="", at_most=0.5),
    ]


def _create_groups(variant: Variant, numbers: Iterable[int]) -> None:
    for number in numbers:
        body = {"instance": {**mixed(0, number), "name": f"group{number}"}, "count": MEMBERS}
        headers = {
            "Authorization": f"Bearer {variant.tokens[number % len(variant.tokens)]}",
            "Content-Type": "application/json",
            "Idempotency-Key": secrets.token_hex(16),
        }
        # With a connection for each group, all API processes get some.
        with closing(http.client.HTTPConnection(HOST, variant.port, timeout=ANSWER_SECONDS_MAX)) as connection:
            connection.request("POST", "/instances/batch", json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
        assert response.status == CREATED, content
