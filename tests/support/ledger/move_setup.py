"""Helpers for moves that resize: a settled instance, a move request, and the amounts per payer."""

from __future__ import annotations

from typing import Any

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.model.capacity.admission import AdmissionOutcome, Admitted
from fleet.model.capacity.resources import Amounts
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.ledger.fleet_setup import ask

Three = tuple[int, int, int]


def to(db: Database, node_id: int, instance: str, **how: Any) -> NodeAsk:
    """A request to move an instance from its current charge to the given size."""
    return ask(node_id, instance_uuid=instance, held=held(db, instance), **how)


def held(db: Database, instance: str) -> Amounts:
    return next(charge.amounts for charge in charges.of_instance(db, instance) if charge.role == "primary")


def begun(db: Database, wanted: NodeAsk) -> Admitted:
    outcome: AdmissionOutcome = fleet_setup.begin(db, wanted)
    assert isinstance(outcome, Admitted), outcome
    return outcome


def settled(db: Database, wanted: NodeAsk) -> bool:
    """Complete the move and update the instance's node and size."""
    return fleet_setup.arrive(db, wanted.instance_uuid, wanted, size=True)


def claimed(db: Database, claim: str) -> Three:
    row = fleet_setup.claim_row(db, claim)
    return row["used_cpus"], row["used_memory_mb"], row["used_disk_gb"]
