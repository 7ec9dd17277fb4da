"""A small fleet for fault tests: a ledger, simulated nodes and real workers that die at fault points."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import signal
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any

from fleet import bootstrap
from fleet.agent.base.drivers import simulated_drivers
from fleet.agent.engine.attempt import WorkerContext
from fleet.agent.engine.dispatch import carry_out
from fleet.config import load_settings
from fleet.hypervisor.contract import Hypervisor
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.hypervisor.simulated.faults import FaultPlan
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import instances, operations
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instances import InstanceView
from fleet.measure import SimulatedNode, nodes_from
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.sample import SampleIn
from fleet.model.operations.operation import OperationView, WorkResult
from fleet.model.request import InstanceRequest
from fleet.queue.connection import connect
from fleet.queue.jobs import Inbox, WakeUps
from fleet.services.base.calls import NodeScope
from fleet.services.base.wake import Swept, sweep_once
from fleet.services.operations.creation.create import Created, create_instance
from tests.servers import wait_until
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger.example_settings import state_example_settings
from tests.support.programs.forked_daemons import ForkedDaemon
from tests.support.rigs.attempts import AsNode, worker_of

METRICS: Mapping[str, Any] = {
    "is_hypervisor": True,
    "cpu_threads": 34,
    "cpu_schedulable": 32,
    "cpu_max_per_instance": 32,
    "cpu_load_1": 0.1,
    "cpu_total_instance_vcpus": 0,
    "memory_max": 65536,
    "memory_available": 60000,
    "memory_reserved_mb": 2048,
    "memory_total_instance_actual": 0,
    "disk_total_gb": 1000,
    "disk_free_gb": 980,
    "disk_reservation_gb": 20,
    "blobs_share_instances_disk": True,
}
LIVE_LEASES = Sql("SELECT COUNT(*) FROM operations WHERE state = 'running' AND lease_expires_at >= {now}")
PAUSES = Sql("SELECT COUNT(*) FROM operations WHERE state = 'pending' AND next_attempt_at > {now}")
SHORT_LEASE = ("--lease-seconds", "1")
"""For a worker that will be killed, so that its lease expires soon."""
WAIT_SECONDS_MAX = 120
"""The timeout of all waits. An interpreter starts slowly on a busy machine."""
PIN = Sql("UPDATE instances SET request = :request WHERE uuid = :uuid")
CHARGES = Sql("SELECT node_id, settled_at FROM charges WHERE instance_uuid = :uuid")


class Rig:
    """The fleet. `faults` are those of every simulated node's driver."""

    def __init__(
        self,
        folder: Path,
        database_url: str,
        redis_url: str,
        *,
        node_count: int = 2,
        faults: Mapping[str, Any] | None = None,
        backend: str = "simulated",
        empty: bool = False,  # leaves the database without tables
    ) -> None:
        self._names = itertools.chain(["i"], map("i-{}".format, itertools.count(2)))  # of creates that give none
        self.folder = folder
        self.instances_folder = folder / "instances"
        self.instances_folder.mkdir()
        self.markers = folder / "markers"
        self.markers.mkdir()
        self.redis_url = redis_url
        self.environment = {
            "FLEET_DATABASE_URL": database_url,
            "FLEET_REDIS_URL": redis_url,
            "FLEET_INSTANCES_PATH": str(self.instances_folder),
            "FLEET_BLOBS_PATH": str(folder),
            "FLEET_SNAPSHOTS_PATH": str(folder / "snapshots"),
            "FLEET_SNAPSHOTS_RESERVATION_GB": "0",
            "FLEET_NODE_NAME": "test-machine",
            "FLEET_NODE_BACKEND": "simulated",
        }
        settings = load_settings(folder / "config", self.environment)
        self.context = bootstrap.build(settings, {})
        self.db = self.context.database
        size = {"cpu_threads": 34, "memory_mb": 65536, "disk_gb": 1000}
        described = [
            {"name": f"n{number}", **size, "faults": dict(faults or {})} for number in range(1, node_count + 1)
        ]
        self.described: list[SimulatedNode] = nodes_from(described)
        self.described_file = folder / "nodes.json"
        self.described_file.write_text(json.dumps(described))
        self.drivers: Callable[[str], Hypervisor] = simulated_drivers(settings, self.described)
        if not empty:
            migrate_quickly(self.db)
            state_example_settings(self.db)
            namespaces.ensure(self.db, "system")
            for node in self.described:
                node_registry.register(self.db, NodeIn(name=node.name, declared={"backend": backend}), by=FLEET)
            self.publish()
        self.client = connect(redis_url)
        self.wake_ups = WakeUps(self.client)
        self._processes: list[ForkedDaemon] = []

    @property
    def node_ids(self) -> list[int]:
        return [node.node_id for node in node_registry.listing(self.db, 1000)]

    def publish(self, *names: str, **metrics: Any) -> None:
        """Publish a good sample of these nodes, or of all."""
        wanted = names or tuple(node.name for node in self.described)
        samples.publish(
            self.db,
            [
                SampleIn(node_name=name, metrics={**METRICS, **metrics}, age_seconds=Decimal(0), healthy=True)
                for name in wanted
            ],
            self.context.configuration(),
        )

    def create(self, name: str | None = None, **fields: Any) -> Created:
        """Create an instance and wait until its wake-up is queued or lost."""
        created = self.accept(name, **fields)
        assert self.context.flush_wake_ups(WAIT_SECONDS_MAX), "the wake-up is still pending"
        return created

    def accept(self, name: str | None = None, **fields: Any) -> Created:
        """Create an instance without waiting for its wake-up, as the API does."""
        body = {"name": name or next(self._names), "cpus": 1, "memory_mb": 512, "disk_gb": 1, **fields}
        request = InstanceRequest.model_validate(body)
        created = create_instance(self.context, "system", request, by=FLEET)
        assert isinstance(created, Created), created
        return created

    def operation(self, uuid: str) -> OperationView:
        found = operations.get(self.db, uuid)
        assert found is not None
        return found

    def instance(self, uuid: str) -> InstanceView:
        found = instances.get(self.db, uuid)
        assert found is not None
        return found

    def charges(self, uuid: str) -> list[tuple[int, int | None]]:
        """Return the node and settlement of each of the instance's charges."""
        with self.db.read() as conn:
            return [(row.node_id, row.settled_at) for row in CHARGES.run(conn, uuid=uuid)]

    def homes(self, uuid: str) -> list[str]:
        """The nodes on which a domain of the instance exists."""
        return [node.name for node in self.described if uuid in {d.uuid for d in self.driver(node.name).domains()}]

    def driver(self, name: str) -> Hypervisor:
        return self.drivers(name)

    def set_faults(self, name: str, faults: Mapping[str, Any]) -> None:
        """Set the faults of a node's driver in this process."""
        driver = self.driver(name)
        assert isinstance(driver, SimulatedHypervisor)
        driver.plan = FaultPlan.parse(dict(faults))

    def pin(self, uuid: str, node: str) -> None:
        """Pin the stored instance to that node."""
        request = json.dumps({**self.instance(uuid).request, "placement": {"node": node}})
        self.db.unit(lambda conn: PIN.run(conn, uuid=uuid, request=request).rowcount)

    def differences(self) -> list[Any]:
        """Return the differences that ledger verification finds."""
        return list(verify(self.db).differences)

    def sweep(self) -> Swept:
        """One round of the sweeper."""
        return sweep_once(self.db, self.wake_ups, grace_seconds=0)

    def wait_for_leases(self) -> None:
        """Wait until the leases of dead workers expire by the database's clock."""
        wait_until(lambda: not self._count(LIVE_LEASES), seconds=WAIT_SECONDS_MAX, what="all leases run out")

    def wait_for_pauses(self) -> None:
        """Wait until the pauses between attempts are over, by the database's clock."""
        wait_until(lambda: not self._count(PAUSES), seconds=WAIT_SECONDS_MAX, what="all pauses are over")

    def _count(self, statement: Sql) -> int:
        with self.db.read() as conn:
            return int(statement.run(conn).scalar_one())

    @contextlib.contextmanager
    def workshop(self, owner: str = "in-process") -> Iterator[WorkerContext]:
        """Return a worker context for this process."""
        worker = worker_of(self.context, self.drivers, owner)
        with worker.heartbeat:
            yield worker

    def as_node(self, name: str) -> AsNode:
        node = node_registry.get(self.db, name, deleted=True)
        assert node is not None
        return AsNode(NodeScope(self.db, self.context, name, node.node_id))

    def carry_out(self, operation_uuid: str, owner: str = "in-process", **means: Any) -> WorkResult:
        """Run one attempt in this process, with the rights of a node's token. `means` override the worker's fields."""
        if (found := operations.get(self.db, operation_uuid)) and (node := means.get("node", found.node)):
            means = {"node": node, "control": self.as_node(node), **means}
        with self.workshop(owner) as shop:
            return carry_out(replace(shop, **means), operation_uuid)

    def inbox(self) -> Inbox:
        """A consumer of all nodes' queues."""
        inbox = Inbox(connect(self.redis_url, blocking=True))
        inbox.serve(self.node_ids)
        return inbox

    def start(
        self, daemon: str, *arguments: str, faults: str = "", more: Mapping[str, str] | None = None
    ) -> ForkedDaemon:
        """Start a real daemon process; `faults` as `FLEET_FAULTS` takes them, `more` for its environment."""
        environment = {**os.environ, **self.environment, **(more or {})}
        if faults:
            environment |= {"FLEET_FAULTS": faults, "FLEET_FAULT_DIR": str(self.markers)}
        log = self.folder / f"{daemon}-{len(self._processes)}.log"
        process = ForkedDaemon(daemon, *arguments, environment=environment, log=log)
        self._processes.append(process)
        return process

    def start_worker(self, *arguments: str, faults: str = "") -> ForkedDaemon:
        """Start a worker of all nodes."""
        return self.start(
            "worker", "--all-simulated", "--simulated", str(self.described_file), *arguments, faults=faults
        )

    def wait_for_kill(self, process: ForkedDaemon, point: str) -> None:
        """Wait until the process has killed itself at the named point, which its marker proves."""
        wait_until(
            lambda: process.poll() is not None,
            seconds=WAIT_SECONDS_MAX,
            what=f"the worker dies at {point}\n{self.logs()}",
        )
        assert (process.returncode, (self.markers / point).exists()) == (-signal.SIGKILL, True), self.logs()

    def wait_for_state(self, uuid: str, state: InstanceState) -> None:
        """Wait until the instance is in that state."""
        wait_until(
            lambda: self.instance(uuid).state is state,
            seconds=WAIT_SECONDS_MAX,
            what=f"{uuid} is {state}, it is {self.instance(uuid).state}\n{self.logs()}",
        )

    def logs(self) -> str:
        """Return each process's status and log tail."""
        ended = ", ".join(f"{process.name} {process.poll()}" for process in self._processes)
        return (
            ended
            + "\n"
            + "\n".join(path.read_text(errors="replace")[-3000:] for path in sorted(self.folder.glob("*.log")))
        )

    def close(self) -> None:
        """Stop everything and keep wake-ups out of the next rig's queues, which use the same node ids."""
        for process in self._processes:
            process.kill_group()
            process.wait(WAIT_SECONDS_MAX)
        on_their_way = not self.context.flush_wake_ups(WAIT_SECONDS_MAX)
        self.db.close()
        self.client.close()
        assert not on_their_way, "a wake-up is still pending"


def assert_made_once(rig: Rig, uuid: str) -> None:
    instance = rig.instance(uuid)
    assert instance.state is InstanceState.RUNNING
    assert rig.homes(uuid) == [instance.node]
    [(node_id, settled_at)] = rig.charges(uuid)
    assert (node_id, settled_at is not None) == (instance.node_id, True)
    assert rig.differences() == []
