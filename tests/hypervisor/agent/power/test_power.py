"""Kills during the start and stop of real guests, and a host's restart. tests/faults/matrix.py has the other work."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.queue.connection import connect
from fleet.queue.jobs import WakeUps
from fleet.services.base.wake import sweep_once
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from fleet.trial.control_plane import command_path
from fleet.trial.embedded_hosts import machine
from tests.hypervisor.conftest import LibvirtHost
from tests.servers import RedisServer, wait_until
from tests.support.api.served import Served
from tests.support.ledger import fleet_setup
from tests.support.services.placement_setup import context, created, node

pytestmark = pytest.mark.system

DELETE, START, STOP = OperationKind.DELETE, OperationKind.START, OperationKind.STOP
KINDS = (START, STOP)
SECONDS_MAX = 120


class Node:
    """A node whose worker runs beside a libvirtd. A test can make it wait at a fault point."""

    def __init__(self, packages: Path, folder: Path, api: Served) -> None:
        self.db = Database(api.database_url)
        self.ctx = context(self.db, node_metrics_max_age_seconds="900")
        node(self.db, self.ctx, "n1")
        self.redis = connect(api.redis_url)
        self.markers = folder / "markers"
        self.markers.mkdir()
        points = [f"worker_{when}_hypervisor_{kind}" for when in ("before", "after") for kind in KINDS]
        for point in points:
            self.pass_by(point)
        settings = {
            **api.node_access("n1"),
            "REDIS_URL": api.redis_url,
            "NODE_NAME": "n1",
            "NODE_NETWORKS": "default=user",
            "LIBVIRT_URI": machine.uri("host-k"),
            "INSTANCES_PATH": folder,
            "BLOBS_PATH": folder,
        }
        (folder / "config").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        faults = f"FLEET_FAULTS={','.join(f'{point}:pause' for point in points)}"
        worker = [command_path("sf-worker"), "--config", str(folder / "config"), "--lease-seconds", "2"]
        self.log = folder / "worker.log"
        self.log.touch()  # libvirtd may answer before the host has started the worker
        services = {self.log: ["env", f"FLEET_FAULT_DIR={self.markers}", faults, *worker]}
        self.start_host = partial(LibvirtHost, packages, folder / "host-k", services)
        self.host = self.start_host()

    def wait_at(self, point: str) -> None:
        (self.markers / f"{point}.go").unlink()
        (self.markers / point).unlink(missing_ok=True)

    def pass_by(self, point: str) -> None:
        (self.markers / f"{point}.go").touch()

    def state(self, uuid: str) -> InstanceState:
        found = instances.get(self.db, uuid)
        assert found is not None
        return found.state

    def wait_for_state(self, uuid: str, state: InstanceState) -> None:
        """Wake due operations, as the reconciler does, until the instance is idle in the given state."""

        def there() -> bool:
            sweep_once(self.db, WakeUps(self.redis), grace_seconds=0)
            with self.db.read() as conn:
                return self.state(uuid) is state and not operations.unfinished(conn, uuid)

        wait_until(there, seconds=SECONDS_MAX, what=f"{state}, not {self.state(uuid)}\n{self.log.read_text()[-3000:]}")

    def ask(self, uuid: str, kind: OperationKind) -> None:
        if kind is DELETE:
            delete_instance(self.ctx, uuid, None, by=FLEET)
        else:
            change_power(self.ctx, uuid, None, kind, force=kind is STOP, by=FLEET)

    def kill(self, victim: str) -> None:
        [pid] = [pid for name, pid in self.host.pids().items() if name.startswith(victim)]
        os.kill(pid, signal.SIGKILL)

    def domains(self, *options: str) -> list[str]:
        return self.host.run(["virsh", "list", "--uuid", *options]).stdout.split()

    def close(self) -> None:
        self.host.stop()
        self.redis.close()
        self.db.close()


@pytest.fixture(scope="module")
def real_node(host_packages: Path, redis_server: RedisServer) -> Iterator[Node]:
    folder = Path(tempfile.mkdtemp(prefix="fleet-kill-", dir="/tmp"))
    (folder / "api").mkdir()
    with Served(folder / "api", f"sqlite:///{folder}/ledger.db", redis_server.url(), workers=1) as api:
        made = Node(host_packages, folder, api)
        yield made
        made.close()
    shutil.rmtree(folder)


@pytest.mark.parametrize(("kind", "when", "victim"), [(START, "after", "sf-worker"), (STOP, "before", "qemu")])
def test_work_finishes_once_after_any_kill(real_node: Node, kind: OperationKind, when: str, victim: str) -> None:
    point = f"worker_{when}_hypervisor_{kind}"
    uuid = created(real_node.ctx).uuid
    real_node.wait_for_state(uuid, InstanceState.RUNNING)
    if kind is START:
        real_node.ask(uuid, STOP)
        real_node.wait_for_state(uuid, InstanceState.STOPPED)
    real_node.wait_at(point)
    real_node.ask(uuid, kind)
    sweep_once(real_node.db, WakeUps(real_node.redis), grace_seconds=0)
    wait_until((real_node.markers / point).exists, seconds=SECONDS_MAX, what=f"{point}\n{real_node.log.read_text()}")

    real_node.kill(victim)
    real_node.pass_by(point)

    real_node.wait_for_state(uuid, InstanceState.STOPPED if kind is STOP else InstanceState.RUNNING)
    assert real_node.domains("--all") == [uuid]
    assert real_node.domains() == ([] if kind is STOP else [uuid])
    assert len(fleet_setup.rows(real_node.db, "SELECT id FROM charges")) == 1
    real_node.ask(uuid, DELETE)
    real_node.wait_for_state(uuid, InstanceState.DELETED)
    assert real_node.domains("--all") == []
    assert fleet_setup.rows(real_node.db, "SELECT id FROM charges") == []
    assert list(verify(real_node.db).differences) == []


def test_host_restart_restarts_only_running_guests(real_node: Node) -> None:
    running, stopped = created(real_node.ctx).uuid, created(real_node.ctx).uuid
    for uuid in (running, stopped):
        real_node.wait_for_state(uuid, InstanceState.RUNNING)
    real_node.ask(stopped, STOP)
    real_node.wait_for_state(stopped, InstanceState.STOPPED)

    real_node.host.stop()
    real_node.host = real_node.start_host()

    wait_until(lambda: real_node.domains() == [running], seconds=SECONDS_MAX, what="the guest runs again")
    real_node.wait_for_state(running, InstanceState.RUNNING)
    assert real_node.state(stopped) is InstanceState.STOPPED
    assert real_node.domains() == [running]
    for uuid in (running, stopped):
        real_node.ask(uuid, DELETE)
        real_node.wait_for_state(uuid, InstanceState.DELETED)
    assert list(verify(real_node.db).differences) == []
