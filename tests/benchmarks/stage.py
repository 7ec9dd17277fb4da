"""The benchmark setup: a private MariaDB that flushes every commit, nodes with fresh samples, real daemons."""

from __future__ import annotations

import contextlib
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import psutil

from fleet.client import Client
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.hardware.hardware import HardwareOffer
from fleet.model.nodes.sample import SampleIn
from fleet.model.storage import storage_pools
from fleet.model.storage.storage_pools import PoolSample
from fleet.trial.control_plane import LocalControlPlane
from tests.benchmarks.node_sample import METRICS
from tests.servers import MariaDBServer


@dataclass(slots=True)
class Stage:
    """One database that grows, and the control planes that are started on it."""

    server: MariaDBServer
    database_url: str
    folder: Path
    database: Database
    profile: Path | None = None
    nodes: int = 0
    names: list[str] = field(default_factory=list)
    hardware: dict[str, HardwareOffer] = field(default_factory=dict)  # by node
    pools: dict[str, PoolSample] = field(default_factory=dict)  # of every node
    metrics: Mapping[str, Any] = field(default_factory=lambda: METRICS)  # of every node

    def grow(self, to: int, backend: str = "simulated") -> None:
        """Grow the fleet to `to` nodes, all with a fresh sample."""
        for number in range(self.nodes, to):
            name = f"node-{number:05d}"
            declared = {"backend": backend, "arch": "amd64", "labels": {"rack": f"r{number // 8}"}}
            node_registry.register(self.database, NodeIn(name=name, declared=declared), by=FLEET)
            self.names.append(name)
        self.nodes = max(self.nodes, to)
        self.refresh()

    def refresh(self) -> None:
        """Publish a sample for every node, so that none goes stale during a measurement."""
        config = cluster_config.load(self.database)
        pools = {name: asdict(pool) for name, pool in self.pools.items()}
        metrics = {**self.metrics, storage_pools.METRIC: pools} if pools else self.metrics
        fresh = [SampleIn(name, metrics, hardware=self.hardware.get(name)) for name in self.names]
        samples.publish(self.database, fresh, config)

    @contextlib.contextmanager
    def service(self, profiled: str = "") -> Iterator[LocalControlPlane]:
        """Start the API with two workers, and its queue."""
        plane = LocalControlPlane(
            state=self.folder / "state",
            database_url=self.database_url,
            workers=False,
            reconciler=False,
            log_level="warning",
        )
        if self.profile is not None and profiled:
            output = self.profile / f"{profiled}.pstats"
            command = (str(Path(__file__).with_name("profiled_api.py")), str(output))
            plane.api_command = (sys.executable, *command)
        with plane:
            yield plane


@contextlib.contextmanager
def stage(server: MariaDBServer, profile: Path | None = None) -> Iterator[Stage]:
    """A fresh stage with the schema in place."""
    with tempfile.TemporaryDirectory(prefix="fleet-bench-") as folder:
        url = server.url(server.create_database())
        database = Database(url)
        migrate(database)
        # The thousands of nodes have no daemons, so one sample must last a whole measurement.
        cluster_config.store(database, "NODE_METRICS_MAX_AGE_SECONDS", "900", by=FLEET)
        cluster_config.store(database, "RAM_OVERCOMMIT_RATIO", "3.0", by=FLEET)  # the workloads are sized for it
        try:
            yield Stage(server, url, Path(folder), database, profile)
        finally:
            database.close()


def forget_instances(database: Database) -> None:
    """Empty the nodes, so that a faster variant does not meet a fuller fleet in its next round."""
    used = ("used_cpus", "used_memory_mb", "used_disk_gb")
    of_nodes = (*used, "used_instances", "pending_memory_mb", "pending_disk_gb", "expected_demand")
    tables = ("charges", "instances", "instance_addresses", "operations", "decisions", "events")
    statements = [f"TRUNCATE {table}" for table in tables]
    statements += [
        "UPDATE scheduler_node_capacity SET updated_at = {now}, " + ", ".join(f"{name} = 0" for name in of_nodes),
        "UPDATE node_resources SET used = 0, updated_at = {now} WHERE used > 0",
        "UPDATE storages SET used_disk_gb = 0, pending_disk_gb = 0, updated_at = {now}",
        "UPDATE namespace_claims SET " + ", ".join(f"{name} = 0" for name in used),
        "UPDATE cluster_capacity SET " + ", ".join(f"unclaimed_{name} = 0" for name in used),
    ]
    database.unit(lambda conn: [Sql(statement).run(conn) for statement in statements])


def token_of(client: Client) -> str:
    with client:
        return client.token()


def serving(plane: LocalControlPlane) -> list[psutil.Process]:
    """The API's processes that answer requests."""
    api = psutil.Process(plane.processes.children["sf-api"].pid)
    found: list[psutil.Process] = api.children(recursive=True)
    return found or [api]


class ProcessorTime:
    """CPU time of some processes since construction. It does not depend on the machine's load."""

    def __init__(self, processes: Sequence[psutil.Process]) -> None:
        self._processes = processes
        self._before = self._used()

    def seconds(self) -> float:
        """Seconds of one processor since the start."""
        return self._used() - self._before

    def _used(self) -> float:
        """By the kernel's clock of each process. psutil counts in steps of 10 ms, too coarse for an idle daemon."""
        clocks = [(~process.pid << 3) | 2 for process in self._processes]  # as clock_getcpuclockid(3) computes them
        return sum(map(time.clock_gettime, clocks))
