"""Put domains on simulated nodes, and compare them with the ledger."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any
from uuid import uuid4

import pytest

from fleet.agent.node.domain_reports import Comparison
from fleet.agent.node.questions import answer_question
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.instance_queries import instance_names
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import Domain, DomainState
from fleet.services.access.authentication import Caller
from fleet.services.base.calls import NodeScope
from fleet.services.monitoring.metrics import Gauges
from fleet.services.operations.moves.migration_requests import Migrating, migrate_instance
from tests.support.api.views import scraped
from tests.support.rigs.rig import Rig

ADMIN = Caller(namespace="system", key="admin")
ON_N1: dict[str, Any] = {"placement": {"node": "n1"}}


@pytest.fixture(autouse=True)
def answered_in_process(rig: Rig) -> None:
    rig.context = replace(
        rig.context, ask=lambda _node, asked: json.loads(json.dumps(answer_question(rig.drivers, "", asked)))
    )


def compare(rig: Rig, *names: str) -> None:
    """Compare each node as a worker of its own would."""
    ids = {node.name: node.node_id for node in node_registry.listing(rig.db, 10)}
    for name in names or ids:
        Comparison(NodeScope(rig.db, rig.context), rig.drivers, list).compare([ids[name]])


def running(rig: Rig, name: str | None = None, **fields: Any) -> Domain:
    if name is None and instance_names.holder(rig.db, "system", "web") is None:
        name = "web"
    made = rig.create(name, **ON_N1, **fields)
    rig.carry_out(made.operation_id)
    return next(domain for domain in rig.driver("n1").domains() if domain.uuid == made.uuid)


def put(rig: Rig, node: str, domain: Domain) -> Domain:
    driver = rig.driver(node)
    assert isinstance(driver, SimulatedHypervisor)
    driver.put(domain)
    return domain


def foreign(name: str) -> Domain:
    return Domain(
        uuid=str(uuid4()), name=name, state=DomainState.RUNNING, vcpus=2, memory_mb=256, disk_gb=3, owned=False
    )


def ledger_state(rig: Rig, uuid: str) -> tuple[str, str | None, int]:
    """Return state, node and number of charges, after checking the ledger."""
    assert rig.differences() == []
    instance = rig.instance(uuid)
    return instance.state, instance.node, len(rig.charges(uuid))


def reported(rig: Rig) -> list[float]:
    (metric,) = [one for one in scraped(Gauges(rig.db)) if one.name == "node_domain_differences"]
    return [sample.value for sample in metric.samples]


def migrating(rig: Rig, steps: int) -> Migrating:
    move = migrate_instance(rig.context, rig.instance(running(rig).uuid), "n2", by=FLEET)
    assert isinstance(move, Migrating)
    for _ in range(steps):
        rig.carry_out(move.operation_id)
    return move
