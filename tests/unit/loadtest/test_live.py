"""The replay driver keeps event order regardless of response times."""

from __future__ import annotations

import itertools
import random
import threading
import time
from typing import Any

import pytest

from fleet.cli.outcome import Unexpected
from fleet.client import Response
from fleet.loadtest.live import PROBLEMS_MAX, LiveRun, LoadEvent, events_of
from fleet.loadtest.verify import GpuTracker
from fleet.simulation.scenario import SECOND_US, Arrival, InstanceShape, NodeSpec
from tests.support.api.load_stub import StubClient

WINDOW_S = 100


class Service:
    """A fake API that responds after a delay and records the start and end of each call."""

    def __init__(self, create: Any = None) -> None:
        self.create = create or (lambda name: Response(201, {"uuid": name, "node": "n1"}, 0.001))
        self.log: list[tuple[float, float, str, str]] = []
        self.in_flight = self.in_flight_max = 0
        self._lock = threading.Lock()
        self._draw = random.Random(5)

    def call(self, method: str, path: str, body: Any = None, *, key: str = "") -> Response:
        began = time.monotonic()
        if method == "GET":
            return Response(404, {}, 0.0)
        with self._lock:
            self.in_flight += 1
            self.in_flight_max = max(self.in_flight_max, self.in_flight)
            pause = self._draw.random() * 0.004
        time.sleep(pause)
        name = body["name"] if method == "POST" else path.rpartition("/")[2]
        answer: Response = self.create(name) if method == "POST" else Response(202, {}, 0.001)
        with self._lock:
            self.in_flight -= 1
            self.log.append((began, time.monotonic(), method, name))
        return answer


def a_trace(count: int) -> list[LoadEvent]:
    draw = random.Random(3)
    tasks = []
    for number in range(count):
        at_us, lifetime_us = draw.randrange(1000) * SECOND_US, draw.randrange(300) * SECOND_US
        tasks.append(Arrival(number, at_us, InstanceShape("", 1, 1024, 10), lifetime_us, f"t{number}"))
    return events_of(tasks)


def drive(service, events, *, clients=6, speed=None) -> LiveRun:
    driver = LiveRun(StubClient(service.call), {"namespace": "replay"}, [T4, P100])
    driver.run(events, lambda: None, clients, WINDOW_S, speed)
    return driver


def test_each_event_is_sent_once_within_client_limit() -> None:
    service = Service()

    driver = drive(service, a_trace(80))

    assert len(service.log) == 160
    assert (len(driver.placed), driver.tally.counts["departed"], len(driver.problems)) == (80, 80, 0)
    assert 1 < service.in_flight_max <= 6


def test_departure_begins_after_its_own_arrival_was_answered() -> None:
    service = Service()

    drive(service, a_trace(80))

    answered = {name: ended for _began, ended, method, name in service.log if method == "POST"}
    assert all(began >= answered[name] for began, _ended, method, name in service.log if method == "DELETE")


def test_window_starts_after_previous_one_completes() -> None:
    service, events = Service(), a_trace(80)
    window = {
        (event.task.name, "DELETE" if event.departs else "POST"): int(event.at_us / SECOND_US // WINDOW_S)
        for event in events
    }

    drive(service, events)

    ended: dict[int, float] = {}
    begun: dict[int, float] = {}
    for began, end, method, name in service.log:
        number = window[(name, method)]
        ended[number] = max(ended.get(number, 0.0), end)
        begun[number] = min(begun.get(number, end), began)
    order = sorted(begun)
    assert len(order) > 3
    assert all(begun[later] >= ended[earlier] for earlier, later in itertools.pairwise(order))


def test_refused_task_has_no_departure() -> None:
    refusal = Response(507, {"code": "out_of_capacity", "stage": "sufficient_idle_cpu", "detail": "no"}, 0.001)
    service = Service(lambda name: refusal if name == "t0" else Response(201, {"uuid": name, "node": "n1"}, 0.001))

    driver = drive(service, a_trace(10))

    assert driver.tally.refusals.total() == 1
    assert (len(driver.placed), driver.tally.counts["departed"]) == (9, 9)
    assert "t0" not in {name for _began, _ended, method, name in service.log if method == "DELETE"}


@pytest.mark.parametrize(
    "answer",
    [
        Response(500, {"code": "internal_error"}, 0.0),
        Response(503, {"code": "database_unavailable"}, 0.0),
        Response(400, "?", 0.0),
    ],
)
def test_unexpected_response_counts_as_problem(answer: Response) -> None:
    driver = drive(Service(lambda _name: answer), a_trace(5))

    assert (len(driver.problems), driver.tally.refusals.total(), len(driver.placed)) == (5, 0, 0)


def test_run_with_persistent_failures_ends_early() -> None:
    service = Service(lambda _name: Response(500, {"code": "internal_error"}, 0.0))

    with pytest.raises(Unexpected, match="calls failed"):
        drive(service, a_trace(3 * PROBLEMS_MAX))


def test_speed_up_sends_no_event_early() -> None:
    service, events = Service(), a_trace(10)
    started = time.monotonic()

    drive(service, events, speed=2000)

    due = {
        (event.task.name, "DELETE" if event.departs else "POST"): float(event.at_us / SECOND_US) / 2000
        for event in events
    }
    assert all(began - started >= due[(name, method)] for began, _ended, method, name in service.log)


T4, P100 = NodeSpec("t", 8, 8192, 4000, gpus=2, gpu_model="T4"), NodeSpec("p", 8, 8192, 4000, gpus=1, gpu_model="P100")
TOO_FEW = {"code": "out_of_capacity", "stage": "gpu", "counts": {"gpu": {"no_gpus": 1, "too_few_gpus": 2}}}


class GpuService:
    """Allocates the cards of two nodes in order. Cards in `again` are wrongly treated as free."""

    def __init__(self, *, again: int = 0) -> None:
        self.free = {"T4": ["GPU-t-0", "GPU-t-1"], "P100": ["GPU-p-0"]}
        self.held: dict[str, list[str]] = {}
        self.asked: list[tuple[str, str]] = []
        self.keys: list[str] = []
        self.again = again

    def call(self, method: str, path: str, body: Any = None, *, key: str = "") -> Response:
        uuid = path.rpartition("/")[2]
        if method == "GET":
            reported = {"uuid": uuid, "node": "t", "state": "running", "gpu_uuids": self.held.get(uuid, [])}
            return Response(200, reported, 0.001)
        if method == "DELETE":
            self.free["T4"] += self.held.pop(uuid, [])
            return Response(202, {}, 0.001)
        kind = body.get("gpu_kind", "")
        self.asked.append((body["name"], kind))
        self.keys.append(key)
        free = self.free[kind or "T4"]
        if len(free) < body["gpus"]:
            return Response(507, TOO_FEW, 0.001)
        got = [free.pop(0) for _ in range(body["gpus"])]
        if self.again:
            self.again -= 1
            free += got
        self.held[body["name"]] = got
        return Response(201, {"uuid": body["name"], "node": "t"}, 0.001)


def gpu_tasks(*kinds: tuple[str, ...], gone: int | None = None) -> list[LoadEvent]:
    shapes = [InstanceShape("", 1, 64, 10, 1, kind) for kind in kinds]
    return events_of([Arrival(at, at, shape, gone, f"t{at}") for at, shape in enumerate(shapes)])


def test_each_kind_is_tried_in_turn_and_task_counts_once() -> None:
    service = GpuService()
    either = ("P100", "T4")

    driver = drive(service, gpu_tasks(either, either, either, either), clients=1)

    assert service.asked == [
        ("t0", "P100"),
        *(("t1", "P100"), ("t1", "T4")),
        *(("t2", "P100"), ("t2", "T4")),
        *(("t3", "P100"), ("t3", "T4")),
    ]
    assert len(set(service.keys)) == len(service.keys)
    assert (len(driver.placed), driver.tally.refusals.total(), driver.tally.counts["next_kind"]) == (3, 1, 3)
    assert (driver.tally.points[-1].used["gpus"], driver.tally.points[-1].total["gpus"]) == (3, 3)


def test_refusal_unrelated_to_kind_is_final() -> None:
    refusal = {"code": "out_of_capacity", "stage": "sufficient_idle_cpu", "counts": {"gpu": {"no_gpus": 4}}}
    service = Service(lambda _name: Response(507, refusal, 0.001))

    driver = drive(service, gpu_tasks(("P100", "T4")))

    assert (len(service.log), driver.tally.refusals.total(), driver.tally.counts["next_kind"]) == (1, 1, 0)


def test_reused_cards_are_not_double_allocations() -> None:
    driver = drive(GpuService(), gpu_tasks(*[()] * 2, gone=5), clients=1)

    assert (driver.tally.counts["departed"], driver.gpus.faults) == (2, [])
    assert max(point.used["gpus"] for point in driver.tally.points) == 2
    assert driver.gpus.take_peak() == 0


def test_double_allocation_of_card_is_detected() -> None:
    driver = drive(GpuService(again=1), gpu_tasks((), (), (), gone=50), clients=1)

    assert driver.gpus.faults == ["GPU GPU-t-0 is bound twice: to instance t0 and to instance t2"]


class InstanceService:
    """A fake API that returns each instance's node, state and cards."""

    def __init__(self, **instances: Any) -> None:
        self.instances = instances

    def send(self, _method: str, path: str) -> Response:
        reported = self.instances.get(path.rpartition("/")[2])
        if reported is None:
            return Response(404, {"code": "not_found"}, 0.001)
        return Response(200, {"node": reported[0], "state": reported[1], "gpu_uuids": list(reported[2])}, 0.001)


@pytest.mark.parametrize(
    ("first", "fault"),
    [
        (("t", "running", ("GPU-t-0",)), "GPU GPU-t-0 is bound twice: to instance a and to instance b"),
        (("t", "running", ()), "GPU GPU-t-0 is bound twice: to instance a and to instance b"),
        (None, "GPU GPU-t-0 is bound twice: to instance a and to instance b"),
        (("p", "running", ("GPU-p-0",)), ""),  # moved
        (("elsewhere", "running", ("GPU-9",)), ""),  # moved off the trace's nodes
        (("t", "error", ()), ""),  # lost, and reported as lost
    ],
)
def test_previous_holder_must_have_released_card(first: Any, fault: str) -> None:
    reported = InstanceService(a=("t", "running", ("GPU-t-0",)), b=("t", "running", ("GPU-t-0",)))
    cards = GpuTracker(reported, [T4, P100])

    cards.record("a", 1)
    reported.instances["a"] = first
    cards.record("b", 1)

    assert cards.faults == ([fault] if fault else [])


@pytest.mark.parametrize(
    ("asked", "reported", "fault"),
    [
        (2, ("t", "running", ("GPU-t-0",)), "instance a asked for 2 GPUs and holds 1"),
        (1, None, "instance a asked for 1 GPUs and cannot be read"),
        (2, ("elsewhere", "running", ()), ""),  # a node outside the trace may have only a card count
    ],
)
def test_instance_holds_as_many_cards_as_it_asked_for(asked: int, reported: Any, fault: str) -> None:
    cards = GpuTracker(InstanceService(a=reported), [T4])

    cards.record("a", asked)

    assert cards.faults == ([fault] if fault else [])
