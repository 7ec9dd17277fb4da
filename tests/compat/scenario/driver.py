"""Drives a running release as its users do: through the HTTP API, and by starting and ending its daemons."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from fleet.ledger.db.database import Database
from tests.servers import wait_until
from tests.support.api.served import METRICS, As, Served, clean_environment
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger.fleet_setup import execute
from tests.support.programs.forked_daemons import ForkedDaemon

WAIT_SECONDS_MAX = 120
POLL_SECONDS = 0.1
DAY_SECONDS = 86_400
DEAD_SECONDS = 600
WITHOUT_WORKER = {"libvirt", "qemu", "firecracker", "hung-from"}
WITH_FENCE_DEVICE = ("sim-a", "missing", "hung-from")
FAIL_ONCE = """[ "$plug" != hung-from ] || [ -e tried ] || { touch tried; exit 2; }"""
"""The fence agent fails in its first attempt on that node."""
MACHINE = {"cpu_threads": 16, "memory_mb": 65536, "disk_gb": 1000}
SMALL = {"cpus": 1, "memory_mb": 512, "disk_gb": 1}
WORKING = {"labels": {"pool": "working"}}
FAULTS = {
    # A failed create releases its charge, unless the node cannot confirm that the domain is absent.
    "refusing": {"failures": {"create": {"probability": 1, "fault": "refused"}}},
    "silent": {
        "failures": {
            "create": {"probability": 1, "fault": "refused"},
            "domains": {"probability": 1, "fault": "unreachable"},
        }
    },
    # Their guests are still shutting down when the release ends.
    "patch-draining": {"delays": {"shutdown": 600}},
    "patch-skipped": {"delays": {"shutdown": 600}},
}


class Scenario:
    """A running release and its API clients."""

    def __init__(self, served: Served, database: Database) -> None:
        self.served = served
        self.database = database
        self.admin = served.admin()
        self.secrets: dict[str, str] = {"system": served.admin_key}
        self._fence_agent = StandInAgent(served.folder, *WITH_FENCE_DEVICE)
        self._fence_agent.on("off", FAIL_ONCE)
        self._samples: dict[str, Mapping[str, Any]] = {}  # of the nodes that the scenario itself reports for
        self._measured: list[dict[str, Any]] = []  # the nodes that sf-resources reports for
        (served.folder / "nodes.json").write_text(
            json.dumps([{"name": name, **MACHINE, "faults": plan} for name, plan in FAULTS.items()])
        )

    def ask(self, method: str, path: str, body: Any = None, caller: As | None = None, **headers: str) -> Any:
        """Send a request, assert success and return the response."""
        answer = (caller or self.admin).call(method, path, body, **headers)
        assert answer.is_success, f"{method} {path}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    def configure(self, key: str, value: object) -> None:
        self.ask("PUT", f"/admin/config/{key}", {"value": value})

    def create(self, name: str, caller: As | None = None, **asked: Any) -> dict[str, Any]:
        """Submit a create request that must be accepted."""
        made: dict[str, Any] = self.ask(
            "POST", "/instances", {"name": name, **SMALL, "placement": WORKING, **asked}, caller
        )
        return made

    def daemon(self, name: str, *options: str, **variables: str) -> ForkedDaemon:
        """Start a daemon of this release."""
        environment = clean_environment() | variables
        return ForkedDaemon(
            name, "--config", self.served.config, *options, environment=environment, log=self.served.log
        )

    def reconciler(self) -> ForkedDaemon:
        return self.daemon("reconciler", FLEET_FENCE_FILE=str(self._fence_agent.file), FLEET_API_URL=self.served.url)

    def instance(self, name: str) -> dict[str, Any]:
        (found,) = self.ask("GET", f"/instances?name={name}")["items"]
        return dict(found)

    def act(self, name: str, action: str, /, **body: Any) -> Any:
        """Request an operation on the instance of that name."""
        return self.ask("POST", f"/instances/{self.instance(name)['uuid']}/{action}", body or None)

    def add_node(self, name: str, labels: dict[str, str], metrics: Mapping[str, Any], **declared: Any) -> None:
        self.ask("POST", "/nodes", {"name": name, "backend": "simulated", "labels": labels, **declared})
        self.publish(name, {"metrics": {**METRICS, **metrics}})

    def publish(self, node: str, sample: Mapping[str, Any]) -> None:
        """Send a node's sample, and keep it for `renew_samples` unless it is meant to be old."""
        self.ask("PUT", f"/nodes/{node}/metrics", sample)
        if "age_seconds" not in sample:
            self._samples[node] = sample

    def add_measured_node(self, name: str, labels: dict[str, str], **described: Any) -> None:
        """Register a node whose samples come from `measure`. Only those have hardware and the load of guests."""
        self.ask("POST", "/nodes", {"name": name, "backend": "simulated", "labels": labels})
        self._measured.append({"name": name, **MACHINE, **described})

    def measure(self) -> None:
        file = self.served.folder / "measured.json"
        file.write_text(json.dumps(self._measured))
        run_to_end(self.daemon("resources", "--once", "--simulated", str(file)))

    def renew_samples(self) -> None:
        """No daemon repeats the samples, and on a slow machine the scenario outlasts them."""
        for node, sample in self._samples.items():
            self.ask("PUT", f"/nodes/{node}/metrics", sample)
        self.measure()

    def remove_node(self, node: str) -> None:
        self.ask("DELETE", f"/nodes/{node}")
        del self._samples[node]

    def silence(self, node: str) -> None:
        """Make it look as if the node had died some minutes ago."""
        self._samples.pop(node, None)
        self._measured = [described for described in self._measured if described["name"] != node]
        # The API accepts no sample that is older than the stored one. The charges must age with the sample, or the
        # ledger would expect those that it includes to be pending again.
        own = "node_id = (SELECT id FROM nodes WHERE name = :node)"
        for table, columns in (
            ("node_metrics", ["sample_at"]),
            ("scheduler_node_capacity", ["sample_at"]),
            ("charges", ["placed_at", "settled_at", "grown_at"]),
        ):
            earlier = ", ".join(f"{column} = {column} - {DEAD_SECONDS * 10**6}" for column in columns)
            execute(self.database, f"UPDATE {table} SET {earlier} WHERE {own}", node=node)

    def disk_path(self, instance: str, disk: str) -> str:
        return f"/instances/{self.instance(instance)['uuid']}/disks/{disk}"

    def snapshot(self, instance: str, name: str) -> None:
        """Take a snapshot; a worker must be running."""
        self.finish(self.act(instance, "snapshots", name=name))

    def finish(self, accepted: Mapping[str, Any]) -> None:
        """Wait until the operation of an accepted request has succeeded."""
        path = f"/operations/{accepted['operation_id']}"
        wait_for(lambda: self.ask("GET", path)["finished_at"] is not None, f"{path} ends")
        operation = self.ask("GET", path)
        assert operation["state"] == "done", operation

    def finish_task(self, task_id: str) -> None:
        path = f"/tasks/{task_id}"
        wait_for(lambda: self.ask("GET", path)["finished_at"] is not None, f"{path} ends")
        task = self.ask("GET", path)
        assert task["state"] == "done", task

    def update(self, name: str, /, **changes: Any) -> None:
        self.ask("PATCH", f"/instances/{self.instance(name)['uuid']}", changes)

    def has_work(self, node: str) -> bool:
        return any(
            self.ask("GET", f"/operations?node={node}&state={state}")["items"] for state in ("pending", "running")
        )

    def worker(self, *nodes: str, **variables: str) -> ForkedDaemon:
        """Start the worker of these simulated nodes, or of all."""
        served = ("--nodes", ",".join(nodes)) if nodes else ("--all-simulated",)
        described = str(self.served.folder / "nodes.json")
        return self.daemon("worker", *served, "--simulated", described, "--lease-seconds", "3", **variables)

    def work_off(self, *nodes: str) -> None:
        """Run a worker until these nodes have no operation left."""
        with terminating(self.worker(*nodes)):
            wait_for(lambda: not any(map(self.has_work, nodes)), f"{nodes} have done their work")

    def crash(self, node: str, point: str) -> None:
        """Run the node's worker until it kills itself at the fault point."""
        with self.crashing(node, point):
            pass

    @contextmanager
    def crashing(self, node: str, point: str) -> Iterator[None]:
        """Like `crash`, for requests that need a living worker."""
        marker = self.served.folder / point
        marker.unlink(missing_ok=True)
        with terminating(self.worker(node, FLEET_FAULTS=f"{point}:kill", FLEET_FAULT_DIR=str(self.served.folder))):
            yield
            wait_for(marker.exists, f"the worker of {node} reaches {point}")

    def settle(self) -> None:
        """Run the daemons until they make no more progress."""
        with terminating(self.reconciler()), terminating(self.worker()):
            wait_for(self.is_settled, "the daemons have done their work")

    def is_settled(self) -> bool:
        """Return whether only work on nodes without a worker is left and stale state was detected."""
        unfinished = [
            operation
            for state in ("pending", "running")
            for operation in self.ask("GET", f"/operations?state={state}")["items"]
            if operation["node"] not in WITHOUT_WORKER
        ]
        (claim,) = self.ask("GET", "/auth/namespaces/former/claims")["items"]
        with self.database.read() as conn:
            forgotten = conn.exec_driver_sql("SELECT COUNT(*) FROM forgotten_events").scalar_one()
        missing = self.ask("GET", "/nodes/missing")["state"] == "missing"
        return not unfinished and claim["coverage_state"] == "expired" and missing and bool(forgotten)


@contextmanager
def terminating(daemon: ForkedDaemon) -> Iterator[None]:
    try:
        yield
    finally:
        daemon.terminate()
        daemon.wait(WAIT_SECONDS_MAX)


def run_to_end(daemon: ForkedDaemon) -> None:
    with terminating(daemon):
        assert daemon.wait(WAIT_SECONDS_MAX) == 0, daemon.name


def wait_for(condition: Callable[[], bool], what: str) -> None:
    wait_until(condition, seconds=WAIT_SECONDS_MAX, what=what, poll_seconds=POLL_SECONDS)
