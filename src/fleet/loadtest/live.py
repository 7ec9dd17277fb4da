"""The load driver in real time: the API as its target, and runs with concurrent clients and a verified result."""

import math
import secrets
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus
from typing import Any, Final, NamedTuple, TypeVar, cast

from fleet.cli.outcome import Unexpected
from fleet.client import ClientError
from fleet.loadtest import verify
from fleet.loadtest.client import AdminClient
from fleet.loadtest.report import Report
from fleet.model.capacity.resources import Amounts
from fleet.simulation.driver import LoadDriver, RefusedTask
from fleet.simulation.scenario import SECOND_US, Arrival, NodeSpec
from fleet.simulation.tally import PlacedTask, Tally

ANSWER_SECONDS_MAX: Final = 300.0
CONFLICT_SECONDS_MAX: Final = 15.0
DELETE_SECONDS_MAX: Final = 900.0
DELETES_OPEN_MAX: Final = 128
PROBLEMS_MAX: Final = 200
PROBLEMS_KEPT: Final = 50
CURVE_POINTS: Final = 300
REFUSALS: Final = (  # any other error is a problem of the run
    *("out_of_capacity", "placement_busy", "no_schedulable_nodes", "no_nodes", "labels_unmatched"),
    *("pin_ineligible", "affinity_unsatisfied", "affinity_unsatisfiable", "no_gpu_nodes", "claim_exceeded"),
    "quota_exceeded",
)
SUMMARY: Final = (
    "placed {placed}, refused {refused}, oversold {oversold}, lost {lost}, stuck {stuck}, ledger differences {}; "
    "{elapsed_s:.1f} s, {creates_per_second} creates per second, {repeats} retries"
)
Result = TypeVar("Result")


class LoadEvent(NamedTuple):
    at_us: int
    departs: bool
    task: Arrival


def events_of(tasks: Sequence[Arrival]) -> list[LoadEvent]:
    """Order arrivals and departures. At equal times departures come first, but never before their own arrival."""
    tasks = sorted(tasks, key=lambda task: (task.at_us, task.name))
    events = [LoadEvent(task.at_us + task.lifetime_us, departs=True, task=task) for task in tasks if task.lifetime_us]
    events += [LoadEvent(task.at_us, departs=False, task=task) for task in tasks]
    events += [LoadEvent(task.at_us, departs=True, task=task) for task in tasks if task.lifetime_us == 0]
    return sorted(events, key=lambda event: event.at_us)


def in_real_time(operation: Generator[int, None, Result]) -> Result:
    """Run one operation of a `LoadDriver` to its end."""
    try:
        while True:
            time.sleep(next(operation) / SECOND_US)
    except StopIteration as end:
        return cast("Result", end.value)


class ApiTarget:
    """The API as a `LoadTarget`. It adds `fields` to every create. The `detail` of an outcome is the `Answer`.

    Its calls block, so it never yields a pause. An error that is no refusal raises `Unexpected`.
    """

    def __init__(self, client: AdminClient, fields: Mapping[str, Any], conflict_seconds: float) -> None:
        self.tally = Tally()
        self.lock = threading.Lock()
        self._client = client
        self._fields = fields
        self._conflict_seconds = conflict_seconds
        self._run_id = secrets.token_hex(6)

    def create(self, task: Arrival, gpu_kind: str, turn: int) -> Generator[int, None, PlacedTask | RefusedTask]:
        yield from ()
        shape = task.shape
        optional = {"gpu_kind": gpu_kind, "namespace": task.namespace}
        request = {"name": task.name, **shape.sizes, **self._fields}
        request |= {name: value for name, value in optional.items() if value}
        answer = self._client.send("POST", "/instances", request, idempotency_key=f"{self._run_id}-{task.index}-{turn}")
        body = answer.body
        if not answer.ok and not (isinstance(body, dict) and body.get("code") in REFUSALS):
            raise Unexpected(f"create of {task.name}: {answer.sentence()}")
        with self.lock:
            self.tally.latencies_us.append(round(answer.seconds * SECOND_US))
            self.tally.counts["repeats"] += answer.repeats
        if answer.ok:
            return PlacedTask(body["node"], Amounts(shape.cpus, shape.memory_mb, shape.disk_gb, 1), answer)
        lacks_gpus = (
            body["code"] == "no_gpu_nodes"
            or "too_few_gpus" in (body.get("counts") or {}).get("gpu", ())
            or "gpus" in (body.get("dimensions") or ())
        )
        stage = body.get("failing_stage") or body.get("stage") or "-"
        return RefusedTask(body["code"], stage, try_next_kind=lacks_gpus, detail=answer)

    def delete(self, placed: PlacedTask) -> Iterator[int]:
        yield from ()
        retries = self._client.delete_instance(placed.detail.body["uuid"], self._conflict_seconds)
        with self.lock:
            self.tally.counts["repeats"] += retries


class LiveRun:
    """Creates the `namespace` in `fields`, and adds `fields` to every create. Tracks the GPUs of `nodes`."""

    def __init__(self, client: AdminClient, fields: Mapping[str, Any], nodes: Sequence[NodeSpec] = ()) -> None:
        target = ApiTarget(client, fields, CONFLICT_SECONDS_MAX)
        self._driver = LoadDriver(target, target.tally, target.lock)
        self.tally = target.tally
        self.placed = self._driver.placed
        self.gpus = verify.GpuTracker(client, nodes)
        self.last_refusal: tuple[Arrival | None, Any] = (None, {})  # with the response body
        self.problems: list[str] = []
        self._client = client
        self._fields = fields
        self._lock = target.lock
        self._dropped: Counter[tuple[str, str]] = Counter()  # nodes by stage and reason, over all refusals
        self._open_deletes: deque[str] = deque()
        self._started = self._elapsed = self._late = 0.0
        answer = client.send("POST", "/auth/namespaces", {"name": fields["namespace"]})
        if not answer.ok and answer.status != HTTPStatus.CONFLICT:
            raise Unexpected(f"cannot create the namespace {fields['namespace']}: {answer.sentence()}")

    def run(
        self, events: Sequence[LoadEvent], done: Callable[[], None], clients: int, window: int, speed: int | None = None
    ) -> None:
        """Send each event at its time divided by `speed`, or else as fast as possible in windows of trace seconds.

        The clients share one queue, so only calls in flight can overtake each other. A window starts when all earlier
        calls are answered and at most `DELETES_OPEN_MAX` deletes are unfinished.
        """
        creates: dict[Arrival, Future[None]] = {}
        in_flight: deque[Future[None]] = deque()

        def send(event: LoadEvent, due: float) -> None:
            self._late = max(self._late, time.monotonic() - due)
            try:
                if event.departs:
                    creates[event.task].result(ANSWER_SECONDS_MAX)  # queued earlier, so no deadlock
                    self._delete(event.task)
                else:
                    self._create(event.task)
            except (Unexpected, ClientError) as error:
                self.problems.append(str(error))
            done()

        def drain() -> None:
            while in_flight:
                in_flight.popleft().result(ANSWER_SECONDS_MAX)

        # A point of the curve waits for the calls in flight; frequent points would leave clients idle.
        point_every = max(4 * clients, len(events) // CURVE_POINTS)
        current_window = 0
        self._started = time.monotonic()
        self._add_point(0)
        pool = ThreadPoolExecutor(clients)
        try:
            for number, event in enumerate(events, start=1):
                due = self._started + event.at_us / SECOND_US / speed if speed else math.inf
                if speed:
                    time.sleep(max(0.0, due - time.monotonic()))
                elif event.at_us // SECOND_US // window != current_window:
                    current_window = event.at_us // SECOND_US // window
                    drain()
                    while len(self._open_deletes) > DELETES_OPEN_MAX:
                        self._client.await_deleted(self._open_deletes.popleft(), DELETE_SECONDS_MAX)
                in_flight.append(pool.submit(send, event, due))
                creates.setdefault(event.task, in_flight[-1])
                if number % point_every == 0:
                    if not speed:
                        drain()
                    self._add_point(event.at_us)
                if len(self.problems) > PROBLEMS_MAX:
                    raise Unexpected(f"{len(self.problems)} calls failed; the first: {self.problems[0]}")
            drain()
        finally:
            pool.shutdown(cancel_futures=True)
        self._elapsed = time.monotonic() - self._started
        self._add_point(events[-1].at_us)

    def report(self, seconds: float, remaining: Callable[[int], None]) -> Report:
        """Wait for all operations, at most `seconds` without progress. Then verify the result."""
        client = self._client
        tally = self.tally
        started = time.monotonic()
        stuck = self._await_operations(seconds, remaining)
        settle_seconds = time.monotonic() - started
        self._add_point(tally.points[-1].at_us)
        instances = {
            instance["uuid"]: instance
            for instance in client.get_all(f"/instances?namespace={self._fields['namespace']}")
        }
        tasks = {placed.detail.body["uuid"]: task for task, placed in self.placed.items()}
        live = {uuid: task.shape.gpus for uuid, task in tasks.items() if task.lifetime_us is None}
        lost = list(verify.lost_instances(instances, live, [uuid for uuid in tasks if uuid not in live]))
        oversold = [*verify.oversold_nodes(client.get("/admin/resources")["per_node"], tally.used), *self.gpus.faults]
        if self.gpus.total:
            nodes = [node for node in client.get_all("/nodes") if node["name"] in self.gpus.nodes]
            oversold += verify.oversold_gpus(nodes, instances, live)
        differences = client.ledger_differences()
        faults = {"problem": self.problems, "oversold": oversold, "lost": lost, "stuck": stuck, "ledger": differences}
        document = {
            "good": not any(faults.values()),
            **{name: tally.counts[name] for name in ("placed", "departed", "repeats")},
            "refused": tally.refusals.total(),
            "oversold": len(oversold),
            "lost": len(lost),
            "stuck": len(stuck),
            "differences": differences,
            "refused_by_stage": _ranked(tally.refusals, "code", "stage"),
            "nodes_dropped_by_reason": _ranked(self._dropped, "stage", "reason"),
            "create_ms": {name: round(value or 0.0, 2) for name, value in tally.percentiles_ms().items()},
            "creates_per_second": round(len(tally.latencies_us) / self._elapsed, 1),
            "elapsed_s": round(self._elapsed, 2),
            "settle_s": round(settle_seconds, 2),
            "late_s_max": round(self._late, 2),
            "utilisation_percent_peak": {
                name: round(max(point.percent(name) for point in tally.points), 2) for name in tally.points[0].total
            },
            "problems": self.problems[:PROBLEMS_KEPT],
            "problem_count": len(self.problems),
            "oversold_nodes": oversold,
            "lost_instances": lost,
            "stuck_operations": stuck,
            "example_refusal": self.last_refusal[1].get("detail", ""),
        }
        return Report(document, SUMMARY.format(len(differences), **document), faults)

    def _create(self, task: Arrival) -> None:
        outcome = in_real_time(self._driver.create(task))
        body = outcome.detail.body
        if isinstance(outcome, RefusedTask):
            with self._lock:
                self.last_refusal = (task, body)
                for stage, reasons in (body.get("counts") or {}).items():
                    counted = reasons if isinstance(reasons, dict) else {"-": reasons}
                    self._dropped.update({(stage, reason): count for reason, count in counted.items()})
        elif task.shape.gpus:
            self.gpus.record(body["uuid"], task.shape.gpus)

    def _delete(self, task: Arrival) -> None:
        if placed := self.placed.get(task):
            self.gpus.release(placed.detail.body["uuid"])
            in_real_time(self._driver.delete(task))
            self._open_deletes.append(placed.detail.body["uuid"])

    def _add_point(self, at_us: int) -> None:
        used, total = self._client.capacity()
        if self.gpus.total:
            used["gpus"] = self.gpus.take_peak()
            total["gpus"] = self.gpus.total
        with self._lock:
            self.tally.add_point(at_us, used, total, time.monotonic() - self._started)

    def _await_operations(self, seconds: float, remaining: Callable[[int], None]) -> list[str]:
        """Return the operations that are stuck or failed."""
        get_all = self._client.get_all
        fewest = math.inf
        deadline = math.inf
        while True:
            unfinished = get_all("/operations?state=pending") + get_all("/operations?state=running")
            if not unfinished:  # an operation can go back to pending between the two lists
                unfinished = get_all("/operations?state=pending")
            remaining(len(unfinished))
            if len(unfinished) < fewest:
                fewest = len(unfinished)
                deadline = time.monotonic() + seconds
            if not unfinished or time.monotonic() > deadline:
                break
            time.sleep(min(5.0, 0.3 + len(unfinished) / 500))  # long lists are expensive for the service
        faults = []
        for operation in unfinished + get_all("/operations?state=failed"):
            details = operation["error"] or operation["step"] or "no details"
            faults.append(f"operation {operation['uuid']} ({operation['kind']}) is {operation['state']}: {details}")
        return faults


def _ranked(counts: Counter[tuple[str, str]], first: str, second: str) -> list[dict[str, Any]]:
    return [{first: key[0], second: key[1], "count": count} for key, count in counts.most_common()]
