"""The kill matrix: an operation is held at a step, one part of the cluster is killed, and the operation goes on.

Afterwards the instance has one domain and one charge, on the node of its record (or neither, after a delete), the
ledger verifies, and each operation is done or has failed with a reason.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final
from uuid import uuid4

from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import samples
from fleet.ledger.records import operations
from fleet.model.domain import DomainState
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.node import Scheduling
from tests.faults.cluster import DESTINATION, IMAGE, NODES, SOURCE, Cluster
from tests.faults.soak import Answer
from tests.support import fleet_setup

CREATE, MIGRATE, DELETE = OperationKind.CREATE, OperationKind.MIGRATE, OperationKind.DELETE
DRIVERS: Final = ("simulated", "libvirt")
COPYING: Final = "copying"
"""The only step without a fault point: libvirt copies the guest, slowed down by the test."""
PAUSE_SECONDS: Final = 0.1
END_LEADERSHIP: Final = Sql("UPDATE leases SET expires_at = 0")


@dataclass(frozen=True)
class Step:
    """`node` has the operation at this point, or gets it next. QEMU runs on `guest`; empty: nowhere."""

    kind: OperationKind
    point: str
    node: str = SOURCE
    guest: str = SOURCE


STEPS: Final = (
    Step(CREATE, "api_before_decide", guest=""),
    Step(CREATE, "place_after_decide", guest=""),
    Step(CREATE, "api_after_node_guard_before_commit", guest=""),
    Step(CREATE, "api_after_commit_before_wake", guest=""),
    Step(CREATE, "worker_after_take", guest=""),
    Step(CREATE, "worker_after_lease", guest=""),
    Step(CREATE, "worker_after_preflight", guest=""),
    Step(CREATE, "worker_before_hypervisor_create", guest=""),
    Step(CREATE, "worker_after_hypervisor_create"),
    Step(CREATE, "worker_before_settle_commit"),
    Step(CREATE, "worker_after_settle"),
    Step(MIGRATE, "place_after_decide", DESTINATION),
    Step(MIGRATE, "api_after_migrate_commit_before_wake", DESTINATION),
    Step(MIGRATE, "worker_after_take", DESTINATION),
    Step(MIGRATE, "worker_before_hypervisor_receive", DESTINATION),
    Step(MIGRATE, "worker_after_hypervisor_receive", DESTINATION),
    Step(MIGRATE, "worker_before_hypervisor_migrate"),
    Step(MIGRATE, COPYING),
    Step(MIGRATE, "worker_after_hypervisor_migrate", guest=DESTINATION),
    Step(MIGRATE, "worker_before_settle_migrate_commit", DESTINATION, DESTINATION),
    Step(MIGRATE, "worker_after_settle_migrate", DESTINATION, DESTINATION),
    Step(MIGRATE, "worker_after_hypervisor_clean", guest=DESTINATION),
    Step(DELETE, "api_before_delete_commit"),
    Step(DELETE, "api_after_delete_commit_before_wake"),
    Step(DELETE, "worker_after_take"),
    Step(DELETE, "worker_after_lease"),
    Step(DELETE, "worker_before_hypervisor_delete"),
    Step(DELETE, "worker_after_hypervisor_delete", guest=""),
    Step(DELETE, "worker_before_settle_delete_commit", guest=""),
    Step(DELETE, "worker_after_settle_delete", guest=""),
)
POINTS: Final = frozenset(step.point for step in STEPS)
CONTROL_VICTIMS: Final = ("api", "worker", "reconciler", "redis", "mariadb")
"""Killing these does not affect a guest, so the operation must succeed."""


@dataclass(frozen=True)
class Case:
    """The victim `destination` is a whole node: that to which the instance moves, or else its own."""

    step: Step
    victim: str

    def __str__(self) -> str:
        return f"{self.step.kind}-{self.step.point}-{self.victim}"


def cases(driver: str) -> Iterator[Case]:
    """Yield every step with every victim that exists then. A simulated node consists of its worker."""
    for step in STEPS:
        if driver == "libvirt":
            others = ["libvirtd", "destination"]
            others += ["qemu"] if step.guest else []
            others += ["destination_libvirtd", "destination_qemu"] if step.point == COPYING else []
        elif step.point == COPYING:
            continue
        else:
            others = ["destination"] if (step.kind, step.node) == (MIGRATE, SOURCE) else []
        yield from (Case(step, victim) for victim in (*CONTROL_VICTIMS, *others))


def run(cluster: Cluster, case: Case) -> None:
    """Run one case, and leave the cluster empty."""
    rig, step = cluster.rig, case.step
    print("case", case)
    rig.publish()
    uuid = ""
    if step.kind is not CREATE:
        uuid = _request(cluster, CREATE)
        _await_agreement(cluster, uuid)
    uuid = _interrupt(cluster, case, uuid)
    _await_agreement(cluster, uuid, sweeps=case.victim != "reconciler")

    instance = rig.instance(uuid)
    [operation] = [found for found in operations.listing(rig.db, 20, instance=uuid) if found.kind is step.kind]
    print("outcome", case, operation.state, operation.error or "")
    done = operation.state is OperationState.DONE
    may_fail = step.kind is MIGRATE and cluster.hosts and case.victim not in CONTROL_VICTIMS
    assert done or (may_fail and operation.state is OperationState.FAILED and operation.error), operation
    if step.kind is MIGRATE:
        assert instance.node == (DESTINATION if done else SOURCE)
    if step.kind is not DELETE:
        # A guest that crashed is not started again.
        assert instance.state is (InstanceState.STOPPED if case.victim == "qemu" else InstanceState.RUNNING), instance
        if cluster.hosts:
            with cluster.domain(instance.node or "", uuid) as domain:
                assert domain.isPersistent()
        _await_agreement(cluster, _request(cluster, DELETE, uuid))
    assert rig.instance(uuid).state is InstanceState.DELETED


def _interrupt(cluster: Cluster, case: Case, uuid: str) -> str:
    step = case.step
    # While the API is held after its commit, the reconciler's sweep must not let a worker run ahead.
    points = [step.point] if step.point.startswith(("worker", COPYING)) else [step.point, "worker_after_take"]
    reached, *in_api = [cluster.hold(point) for point in points]
    with ThreadPoolExecutor(1) as pool:
        if step.point == COPYING:
            with cluster.domain(SOURCE, uuid) as domain:
                domain.migrateSetMaxSpeed(1)  # MiB/s
                asked = pool.submit(_request, cluster, step.kind, uuid)
                cluster.wait(lambda: domain.jobStats().get("memory_processed", 0) > 0, "the copy begins")
        else:
            asked = pool.submit(_request, cluster, step.kind, uuid)
            if not in_api:
                asked.result()
            cluster.wait(reached, f"a daemon reaches {step.point}")
        with _killed(cluster, case):
            for point in points:
                cluster.release(point)
        return asked.result()


@contextmanager
def _killed(cluster: Cluster, case: Case) -> Iterator[None]:
    """Kill the victim before the block begins, so that the next step runs without it."""
    rig, step = cluster.rig, case.step
    match case.victim:
        case "redis":
            rig.client.flushall()
            yield
        case "mariadb":
            cluster.mariadb.kill()
            yield
            cluster.mariadb.start()
            rig.db.engine.dispose()
        case "reconciler":
            with cluster.down("reconciler"):
                yield
                rig.db.unit(lambda conn: END_LEADERSHIP.run(conn).rowcount)  # saves the wait for its lease
            cluster.wait(
                lambda: bool(fleet_setup.rows(rig.db, "SELECT 1 FROM leases WHERE expires_at > 0")), "a new leader"
            )
        case "api":
            with cluster.down("api"):
                yield
        case "destination":
            with cluster.down(DESTINATION if step.kind is MIGRATE else SOURCE):
                yield
        case "worker" if not cluster.hosts:
            with cluster.down(step.node):
                yield
        case _:
            programs = {
                "worker": (step.node, "sf-worker"),
                "libvirtd": (step.node, "libvirtd"),
                "qemu": (step.guest, "qemu"),
                "destination_libvirtd": (DESTINATION, "libvirtd"),
                "destination_qemu": (DESTINATION, "qemu"),
            }
            cluster.kill(*programs[case.victim])
            yield


def _request(cluster: Cluster, kind: OperationKind, uuid: str = "") -> str:
    """Send a request as a caller does: again after a lost or temporary answer. Return the instance's uuid."""
    client, key = cluster.client, str(uuid4())
    answers: list[Answer] = []

    def answered() -> bool:
        if answers:
            time.sleep(PAUSE_SECONDS)
        if kind is CREATE:
            answers.append(client.create("guest", key=key, image=IMAGE))
        elif kind is MIGRATE:
            answers.append(client.call("POST", f"/instances/{uuid}/migrate", {"node": DESTINATION}))
        else:
            answers.append(client.delete(uuid))
        return not answers[-1].asks_to_repeat

    def uncordoned() -> bool:
        samples.set_scheduling(cluster.rig.db, DESTINATION, Scheduling.ENABLED)
        return True

    if kind is CREATE:
        # A cordon chooses the node. A pin would switch off the preflight and the retry on another node.
        samples.set_scheduling(cluster.rig.db, DESTINATION, Scheduling.CORDONED)
    cluster.wait(answered, f"an answer to the {kind}")
    if kind is CREATE:
        cluster.wait(uncordoned, "the database answers")
    # Only a create has an idempotency key. The others refuse a repetition when the first request took effect.
    assert answers[-1].status < 300 or (kind is not CREATE and len(answers) > 1), answers[-1]
    return uuid or str(answers[-1].body["uuid"])


def _await_agreement(cluster: Cluster, uuid: str, *, sweeps: bool = True) -> None:
    """Wait until all work has ended and nodes and ledger agree. `sweeps` saves the wait for the reconciler's sweep."""
    rig = cluster.rig
    seen: dict[str, Any] = {}
    expected: dict[str, Any] = {"open": []}

    def agree() -> bool:
        time.sleep(PAUSE_SECONDS)
        seen["open"] = [found for found in operations.listing(rig.db, 20, instance=uuid) if not found.finished_at]
        if seen["open"]:
            if sweeps:
                rig.sweep()
            return False
        instance = rig.instance(uuid)
        state = {InstanceState.RUNNING: DomainState.RUNNING, InstanceState.STOPPED: DomainState.SHUT_OFF}.get(
            instance.state
        )
        home = [instance.node] if state else []
        seen["charges"] = [row["node_id"] for row in fleet_setup.rows(rig.db, "SELECT node_id FROM charges")]
        seen["domains"] = [(node, found.uuid, found.state) for node in NODES for found in rig.driver(node).domains()]
        expected.update(charges=[instance.node_id] if state else [], domains=[(node, uuid, state) for node in home])
        if cluster.hosts:
            seen["files"] = [node for node in NODES for _ in (cluster.folder / node / "guests").glob("[0-9a-f]*")]
            seen["qemu"] = [node for node in NODES for _ in cluster.processes(node, "qemu")]
            expected.update(files=home, qemu=home if state is DomainState.RUNNING else [])
        return seen == expected

    try:
        cluster.wait(agree, "nodes and ledger agree")
    except TimeoutError as error:
        error.add_note(f"seen: {seen}\nexpected: {expected}\n{operations.listing(rig.db, 20, instance=uuid)}")
        raise
    assert all(settled_at for _, settled_at in rig.charges(uuid))
    assert rig.differences() == []
