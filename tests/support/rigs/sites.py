"""Rigs of four nodes for drains and evacuations. The test runs the reconciler's steps and the workers' attempts."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from fleet.agent.node.questions import answer_question
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.instance_queries import instance_names
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.model.tasks.task import MoveState, Task, TaskState
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations.power.power import change_power
from fleet.services.recovery import returned_instances
from fleet.services.tasks import drain, evacuate, runner, steps
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.domains import ADMIN, compare
from tests.support.rigs.operation_steps import carry_on
from tests.support.rigs.rig import Rig

OTHERS = ("n2", "n3", "n4")
REFUSES = {"failures": {"receive": {"probability": 1.0, "fault": "refused", "transient": False}}}


class DrainRig(Rig):
    """Four nodes, of which n1 is drained."""

    lease: leases.LeaderLease

    def elect(self) -> None:
        execute(self.db, "UPDATE leases SET expires_at = 0")
        lease = leases.acquire(self.db, "reconciler", "test", 3600)
        assert lease
        self.lease = lease

    def fill(self, count: int, **fields: Any) -> list[str]:
        self.schedule("cordoned", *OTHERS)
        names = (f"i{number}" for number in itertools.count())
        free_names = (name for name in names if instance_names.holder(self.db, "system", name) is None)
        created = [self.create(name, **fields) for name in itertools.islice(free_names, count)]
        for one in created:
            self.carry_out(one.operation_id)
        self.schedule("enabled", *OTHERS)
        return [one.uuid for one in created]

    def schedule(self, scheduling: str, *names: str) -> None:
        for name in names:
            samples.set_scheduling(self.db, name, scheduling, by=FLEET)

    def limit(self, name: str, count: int) -> None:
        node_registry.update(self.db, name, {"max_instances": count}, by=FLEET)
        self.publish(name)

    def drain(self, **options: Any) -> Task:
        return drain.start(self.context, drain.preview(self.context, "n1", **options), by=FLEET)

    def step(self, task: Task, ctx: Context | None = None) -> Task:
        execute(self.db, "UPDATE task_moves SET retry_at = 0 WHERE state = 'waiting'")
        runner.advance(ctx or self.context, self.lease, task.id)
        return steps.get(self.context, task.id)

    def run(self, task: Task, rounds: int = 10) -> Task:
        for _ in range(rounds):
            for move in task.having(MoveState.MOVING):
                carry_on(self, move.operation_id or "")
            for row in rows(self.db, "SELECT uuid FROM operations WHERE kind = 'clean' AND state = 'pending'"):
                self.carry_out(row["uuid"])
            if (task := self.step(task)).state is not TaskState.RUNNING:
                break
        assert self.differences() == []
        return task

    def count(self, source: str) -> int:
        return len(rows(self.db, f"SELECT 1 FROM {source}"))

    def status(self) -> tuple[str, int]:
        """Return the scheduling of n1 and the number of reservations."""
        return nodes.get(self.db, "n1").scheduling, self.count("charges WHERE role = 'incoming'")


class Outage(DrainRig):
    dead: frozenset[str] = frozenset()

    def kill(self, name: str) -> None:
        self.dead |= {name}
        node_id = nodes.get(self.db, name).node_id
        times = {
            "node_metrics": ["sample_at"],
            "scheduler_node_capacity": ["sample_at"],
            "charges": ["settled_at", "grown_at"],
        }
        for table, columns in times.items():
            earlier = ", ".join(f"{column} = {column} - 200000000" for column in columns)
            execute(self.db, f"UPDATE {table} SET {earlier} WHERE node_id = {node_id}")

    def revive(self, name: str = "n1", **metrics: Any) -> None:
        self.dead -= {name}
        self.publish(name, **metrics)
        compare(self, name, name)
        returned_instances.resume_returned(self.context)
        self.work()

    def work(self) -> None:
        execute(self.db, "UPDATE operations SET next_attempt_at = 0")
        for operation in operations.due(self.db, 100):
            if operation.node not in self.dead:
                self.carry_out(operation.uuid)

    def evacuate(self, name: str = "n1", **options: Any) -> Task:
        self.kill(name)
        return evacuate.start(self.context, evacuate.preview(self.context, name, **options), ADMIN)

    def run(self, task: Task, rounds: int = 10) -> Task:
        for _ in range(rounds):
            if (task := self.step(task)).state != "running":
                break
            self.work()
        assert self.differences() == []
        return task

    def stop(self, uuid: str) -> None:
        change_power(self.context, uuid, None, OperationKind.STOP, by=FLEET)

    def states(self, name: str) -> dict[str, str]:
        return {domain.name: domain.state for domain in self.driver(name).domains()}


@pytest.fixture
def site(tmp_path: Path, reset_ledger_url: str, redis_url: str) -> Iterator[Outage]:
    yield from _outage(tmp_path, reset_ledger_url, redis_url)


@pytest.fixture
def site_on_emptied_ledger(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[Outage]:
    """Faster than `site`, but ids do not start at 1."""
    yield from _outage(tmp_path, mariadb_ledger_url, redis_url)


def _outage(folder: Path, database_url: str, redis_url: str) -> Iterator[Outage]:
    site = Outage(folder, database_url, redis_url, node_count=4)
    site.context = replace(
        site.context, ask=lambda _node, asked: json.loads(json.dumps(answer_question(site.drivers, "", asked)))
    )
    site.elect()
    yield site
    site.close()
