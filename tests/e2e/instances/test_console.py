"""A guest's console over HTTP, answered by its node's worker."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from fleet.agent.node.questions import answer_question
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.model.console.console_log import ConsolePart
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.queue.connection import connect
from fleet.queue.questions import answer_questions
from tests.servers import wait_until
from tests.support.api.served import As, Names, Served, assert_problem

pytestmark = pytest.mark.system

WORKER = {"version": "libvirt 9.0", "networks": ["lan"], "machines": [], "cpu_models": []}


class Logging(SimulatedHypervisor):
    """A hypervisor whose only guest has this log."""

    log = b""

    def console(self, uuid: str, offset: int, limit: int) -> ConsolePart:
        begin = max(0, len(self.log) + offset if offset < 0 else offset)
        content = self.log[begin : begin + limit]
        return ConsolePart(content, begin + len(content))


@pytest.fixture
def guest(served: Served, admin: As, new_name: Names) -> tuple[str, int]:
    """An instance's uuid, and the id of its node, whose worker has reported and is now stopped."""
    name = new_name("node")
    served.node(name)
    made = admin.post("/instances", {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"node": name}})
    assert made.status_code == 201, made.text
    assert_problem(admin.get(f"/instances/{made.json()['uuid']}/console"), 409, "conflict")
    with closing(Database(served.database_url)) as db:
        assert node_registry.report_worker(db, name, WORKER)
        node = node_registry.get(db, name)
    assert node is not None
    return made.json()["uuid"], node.node_id


def guest_of(served: Served, caller: As, node: str) -> tuple[str, int]:
    """The path of a new instance's console, and the id of its node."""
    served.node(node)
    made = caller.post("/instances", {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"node": node}})
    assert made.status_code == 201, made.text
    with closing(Database(served.database_url)) as db:
        assert node_registry.report_worker(db, node, WORKER)
        return f"/instances/{made.json()['uuid']}/console", node_registry.get(db, node).node_id


@contextmanager
def answering(served: Served, node_id: int, answer: Callable[[Mapping[str, Any]], Mapping[str, Any]]) -> Iterator[None]:
    stop = threading.Event()
    client = connect(served.redis_url, blocking=True)
    thread = threading.Thread(target=answer_questions, args=(client, lambda: [node_id], answer, stop))
    thread.start()
    try:
        channel = f"node:{node_id}:questions"
        wait_until(lambda: dict(client.pubsub_numsub(channel))[channel.encode()] > 0, seconds=30, what="it listens")
        yield
    finally:
        stop.set()
        thread.join(30)
        client.close()


def test_console_is_read_in_parts(served: Served, admin: As, guest: tuple[str, int], tmp_path: Path) -> None:
    uuid, node_id = guest
    path = f"/instances/{uuid}/console"
    driver = Logging(tmp_path / "node.json")
    driver.log = "booting … FLEET-UP\n".encode()
    with answering(served, node_id, partial(answer_question, lambda _node: driver, "")):
        assert admin.get(path).json() == {"content": "booting … FLEET-UP\n", "next_offset": 21}
        # The first part ends within a character, which begins the second one.
        assert admin.get(f"{path}?limit=10").json() == {"content": "booting ", "next_offset": 8}
        assert admin.get(f"{path}?offset=8&limit=4").json() == {"content": "… ", "next_offset": 12}
        assert admin.get(f"{path}?offset=-9").json()["content"] == "FLEET-UP\n"
        assert admin.get(f"{path}?offset=21").json() == {"content": "", "next_offset": 21}
        assert_problem(admin.get(f"{path}?limit=10000000"), 400, "invalid_request", "limit")


def test_console_fails_if_worker_is_down_or_cannot_read_log(
    served: Served, admin: As, owner: As, guest: tuple[str, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    uuid, node_id = guest
    path = f"/instances/{uuid}/console"
    away = admin.get(path)
    assert "sf-worker" in assert_problem(away, 503, "worker_unavailable")["detail"]
    assert away.headers["Retry-After"] == "5"
    assert_problem(owner.get(path), 404, "not_found")

    def fail(_self: object, _uuid: str, _offset: int, _limit: int) -> ConsolePart:
        raise HypervisorError(fault, "it went wrong")

    monkeypatch.setattr(Logging, "console", fail)
    with answering(served, node_id, partial(answer_question, lambda _node: Logging(tmp_path / "node.json"), "")):
        fault = Fault.REFUSED
        assert_problem(admin.get(path), 409, "conflict")
        fault = Fault.TIMED_OUT
        assert_problem(admin.get(path), 503, "worker_unavailable")
        fault = Fault.NO_SUCH_DOMAIN
        assert admin.get(path).json() == {"content": "", "next_offset": 0}


def test_unanswered_reads_delay_neither_another_node_nor_another_tenant(
    served: Served, admin: As, owner: As, new_name: Names
) -> None:
    shared_node = new_name("node")
    hanging, shared_id = guest_of(served, admin, shared_node)
    neighbour, _ = guest_of(served, owner, shared_node)
    elsewhere, other_id = guest_of(served, admin, new_name("node"))
    asked = threading.Event()
    released = threading.Event()

    def answer(question: Mapping[str, Any]) -> Mapping[str, Any]:
        if question["console"] in hanging:
            asked.set()
            released.wait(60)
        return {"content": "", "next_offset": 0}

    with answering(served, shared_id, answer), answering(served, other_id, answer), ThreadPoolExecutor(40) as pool:
        flood = [pool.submit(admin.get, hanging) for _ in range(40)]
        try:
            assert asked.wait(30)
            answers = [caller.get(path) for caller, path in [(owner, neighbour), (admin, elsewhere)] * 5]
            ended = [read for read in flood if read.done()]
        finally:
            released.set()
    assert [answer.status_code for answer in answers] == [200] * 10
    assert len(ended) < len(flood) / 2  # two time out every five seconds; a read behind them would outlast most
    assert {read.result().status_code for read in flood} <= {200, 503}
