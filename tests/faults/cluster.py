"""A running cluster of two nodes for the kill matrix. Each of its parts can be killed and started again."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

import psutil

from fleet.ledger.nodes import abilities, samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.errors import DatabaseUnavailable
from fleet.model.nodes.node import Scheduling
from fleet.trial.control_plane import command_path
from fleet.trial.embedded_hosts import machine
from tests.benchmarks.guests import BOOT_SECTOR
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import load_binding, marked_pool, open_driver
from tests.servers import HOST, MariaDBServer, RedisServer, wait_until
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger.fleet_setup import execute
from tests.support.programs.forked_daemons import ForkedDaemon
from tests.support.rigs.api_load import Answer, Api
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig

SOURCE: Final = "n1"
DESTINATION: Final = "n2"
NODES: Final = (SOURCE, DESTINATION)
IMAGE: Final = "boot-sector"
POOL: Final = "bulk"
POOLS: Final = {POOL: {"total_gb": 100, "free_gb": 100, "foreign_gb": 0}}
PAUSE_SECONDS: Final = 0.05
NODE_CPUS: Final = 3
SETTINGS: Final = {
    "NODE_METRICS_MAX_AGE_SECONDS": "900",
    # The reconciler has a fence file, but only some scenarios let it act by itself.
    "AUTO_EVACUATE": "false",
    "AUTO_RETURN": "false",
    "AUTO_LEAVE_BROKEN_HOST": "false",
    "RECOVERY_PACE": "normal",
    "CPU_OVERCOMMIT_RATIO": "1",
    "SCHEDULER_TARGET_LOAD": "0",
    "SCHEDULER_CACHE_TIMEOUT": "0",
}


class Cluster:
    """MariaDB, Redis, an API, a reconciler and a worker for each node; with `packages` the nodes are embedded hosts.

    The daemons can be held at each of the fault `points`. `stack` ends everything.
    """

    reconciler_settings: Mapping[str, str] = {}
    lease_seconds = 2

    def __init__(self, stack: ExitStack, points: Collection[str], packages: Path | None) -> None:
        # The path of a migration's socket has at most 107 bytes.
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fleet-kill-", dir="/tmp")))
        self.mariadb = stack.enter_context(MariaDBServer())
        urls = self.mariadb.url(self.mariadb.create_database()), stack.enter_context(RedisServer()).url()
        self.rig = stack.enter_context(closing(Rig(self.folder, *urls, backend="libvirt" if packages else "simulated")))
        for key, value in SETTINGS.items():
            cluster_config.store(self.rig.db, key, value, by=FLEET)
        config = cluster_config.load(self.rig.db)  # the rig has cached the defaults
        self.rig.context = replace(self.rig.context, configuration=lambda: config)
        self.sweeps = True
        self.storage = ""  # what the samples name as shared storage
        self.fence_agent = StandInAgent(self.folder, *NODES)
        self._packages = packages
        self._faults = ",".join(f"{point}:pause" for point in points)
        for point in points:
            self.release(point)
        self.api = stack.enter_context(closing(Api(self.rig, faults=self._faults)))
        self._api_url = f"http://{HOST}:{self.api.port}"
        self.client = self.api.client()
        self.daemons: dict[str, ForkedDaemon] = {"api": self.api.process}
        self.hosts: dict[str, LibvirtHost] = {}
        stack.callback(lambda: [host.stop() for host in self.hosts.values()])
        for name in ("reconciler", *NODES):
            self.start(name)
        (self.folder / IMAGE).write_bytes(BOOT_SECTOR.ljust(2**20, b"\0"))
        added = self.client.call("POST", "/images", {"name": IMAGE, "path": str(self.folder / IMAGE)})
        assert added.status == 201, added
        if packages:
            self.libvirt = load_binding(packages)
            self.rig.drivers = {
                name: open_driver(host.uri, host.state, bulk=marked_pool(host.state / POOL))
                for name, host in self.hosts.items()
            }.__getitem__
            self._await_workers()

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request as a caller does: again after a lost or temporary answer."""
        key = str(uuid4()) if path.endswith(("/instances", "/batch", "/fork", "/snapshots", "/takeover")) else ""
        answers: list[Answer] = []

        def answered() -> bool:
            answers.append(self.client.call(method, path, body, key=key))
            return not answers[-1].asks_to_repeat

        self.wait(answered, f"an answer to {method} {path}")
        # Without an idempotency key, a repetition may be refused because the first request took effect.
        assert answers[-1].status < (500 if len(answers) > 1 and not key else 300), answers[-1]
        return answers[-1].body

    def publish(self, *nodes: str, **metrics: Any) -> None:
        for node in nodes or NODES:
            pools = self.pools_of(node)
            self.rig.publish(
                node,
                cpu_threads=NODE_CPUS + 2,
                cpu_schedulable=NODE_CPUS,
                storage=self.storage,
                storage_pools=pools,
                **metrics,
            )

    def node_settings(self) -> Mapping[str, object]:
        """Return the settings that replace the usual ones of an embedded host."""
        return {}

    def pools_of(self, node: str) -> dict[str, Any]:
        return POOLS

    def set_scheduling(self, node: str, scheduling: Scheduling) -> None:
        def stored() -> bool:
            samples.set_scheduling(self.rig.db, node, scheduling, by=FLEET)
            return True

        self.wait(stored, "the database answers")

    def sweep(self) -> None:
        """Save the wait for the reconciler's sweep, unless the case tests the reconciler."""
        if self.sweeps:
            self.rig.sweep()

    def hold(self, point: str) -> Callable[[], bool]:
        """Make daemons wait at a point. The result says whether one has reached it."""
        (self.rig.markers / f"{point}.go").unlink()
        (self.rig.markers / point).unlink(missing_ok=True)
        return (self.rig.markers / point).exists

    def release(self, point: str) -> None:
        (self.rig.markers / f"{point}.go").touch()

    def start(self, name: str) -> None:
        """Start `api`, `reconciler` or a node."""
        lease = ("--lease-seconds", str(self.lease_seconds))
        if name == "api":
            self.daemons[name] = self.rig.start(name, faults=self._faults)
        elif name == "reconciler":
            fencing = {"FLEET_FENCE_FILE": str(self.fence_agent.file), "FLEET_API_URL": self._api_url}
            self.daemons[name] = self.rig.start(name, faults=self._faults, more={**fencing, **self.reconciler_settings})
        elif self._packages is None:
            pool = marked_pool(self.folder / name / POOL)
            more = {"FLEET_NODE_NAME": name, "FLEET_NODE_STORAGE_POOLS": f"{POOL}={pool.path}"}
            self.daemons[name] = self.rig.start("worker", *lease, faults=self._faults, more=more)
        else:
            state = self.folder / name
            (state / "guests").mkdir(parents=True, exist_ok=True)
            if name not in self.hosts:
                (state / "token").write_text(self.client.call("POST", f"/nodes/{name}/token").body["token"])
            own = {
                "NODE_NAME": name,
                "NODE_BACKEND": "libvirt",
                "NODE_NETWORKS": "default=user,second=user",
                "NODE_RAM_RESERVATION_GB": 0,
                "NODE_DISK_RESERVATION_GB": 0,
                "LIBVIRT_URI": machine.uri(name),
                "NODE_MIGRATION_URI": machine.uri(name),
                "API_URL": self._api_url,
                "NODE_TOKEN_FILE": state / "token",
                "INSTANCES_PATH": state / "guests",
                "BLOBS_PATH": state,
                "NODE_STORAGE_POOLS": f"{POOL}={marked_pool(state / POOL).path}",
                "FAULTS": self._faults,
                "FAULT_DIR": self.rig.markers,
                **self.node_settings(),
            }
            settings = self.rig.environment | {f"FLEET_{key}": str(value) for key, value in own.items()}
            del settings["FLEET_DATABASE_URL"]
            worker = ["env", *map("=".join, settings.items()), command_path("sf-worker"), *lease]
            self.hosts[name] = LibvirtHost(self._packages, state, {self.folder / f"{name}-worker.log": worker})

    @contextmanager
    def down(self, name: str) -> Iterator[None]:
        """Kill `api`, `reconciler` or a whole node with its guests, and start it again after the block."""
        self._stop(name)
        yield
        self.start(name)

    def lose(self, node: str, *, keeps_power: bool = False) -> None:
        """Silence a node, and let an hour pass for its last sample. Only a simulated one can keep its power."""
        self._stop(node)
        self.fence_agent.switch(node, on=keeps_power)
        if not self.hosts and not keeps_power:
            for domain in self.rig.driver(node).domains():
                self.rig.driver(node).stop(domain.uuid, force=True)
        own = "node_id = (SELECT id FROM nodes WHERE name = :node)"
        times = {"node_metrics": "sample_at", "scheduler_node_capacity": "sample_at", "charges": "settled_at"}
        for table, column in times.items():
            execute(self.rig.db, f"UPDATE {table} SET {column} = {column} - 3600000000 WHERE {own}", node=node)

    def revive(self, node: str) -> None:
        self.fence_agent.switch(node, on=True)
        self.start(node)
        self.publish(node)
        self._await_workers()

    def _await_workers(self) -> None:
        self.wait(lambda: all(node.endpoint for node in abilities.listing(self.rig.db)), "the workers report")

    def _stop(self, name: str) -> None:
        if name in self.hosts:
            [init] = psutil.Process(self.hosts[name].process.pid).children()
            init.kill()
            self.hosts[name].process.wait(WAIT_SECONDS_MAX)
        else:
            self.daemons[name].kill()
            self.daemons[name].wait(WAIT_SECONDS_MAX)

    def processes(self, node: str, program: str) -> list[psutil.Process]:
        """Return the living processes of a host whose name begins with `program`."""
        found = []
        for init in psutil.Process(self.hosts[node].process.pid).children():
            for process in init.children():
                with suppress(psutil.NoSuchProcess):
                    # libvirtd also runs QEMU for a moment to ask what it supports.
                    is_probe = "qmp.monitor" in (line := " ".join(process.cmdline()))
                    if line and process.name().startswith(program) and not is_probe:
                        found.append(process)
        return found

    def kill(self, node: str, program: str) -> None:
        """Kill a program of a host. The host starts its services again, but not its guests."""
        self.wait(lambda: bool(self.processes(node, program)), f"{program} runs on {node}")
        for process in self.processes(node, program):
            process.kill()
            self.wait(lambda: not process.is_running(), f"{program} ends")  # noqa: B023 - called within this turn

    @contextmanager
    def domain(self, node: str, uuid: str) -> Iterator[Any]:
        """libvirt's own view of a guest."""
        with closing(self.libvirt.open(self.hosts[node].uri)) as connection:
            yield connection.lookupByUUIDString(uuid)

    def wait(self, done: Callable[[], bool], what: str) -> None:
        """Wait for the condition, ignoring errors from a database or libvirtd that is starting."""

        def answered() -> bool:
            with suppress(DatabaseUnavailable, HypervisorError):
                if done():
                    return True
            time.sleep(PAUSE_SECONDS)
            return False

        wait_until(answered, seconds=WAIT_SECONDS_MAX, what=what)
