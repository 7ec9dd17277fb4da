"""Helpers for growth in place: a settled charge, a growth request, and refusal details."""

from __future__ import annotations

from typing import Any

from fleet.ledger.db.database import Database
from fleet.model.capacity.admission import AdmissionOutcome, Refused, Stage
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.ledger.fleet_setup import ask


def placed(db: Database, node_id: int, *, settled: bool = True, **how: Any) -> str:
    instance = fleet_setup.admitted(db, ask(node_id, **how))
    assert not settled or fleet_setup.settle(db, instance)
    return instance


def to(node_id: int, instance: str, **how: Any) -> NodeAsk:
    return ask(node_id, instance_uuid=instance, **how)


def over(outcome: AdmissionOutcome) -> tuple[Stage, list[tuple[str, float | None, float, float]]]:
    """At which stage it was refused, and in which dimensions: limit, used, requested."""
    assert isinstance(outcome, Refused), outcome
    exceeded = [item for item in outcome.figures if item.exceeded]
    return outcome.failing_stage, [(item.dimension, item.limit, item.used, item.requested) for item in exceeded]


def pending(db: Database, node_id: int) -> tuple[int, int]:
    row = fleet_setup.row(db, node_id)
    return row["pending_memory_mb"], row["pending_disk_gb"]
