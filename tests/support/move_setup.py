"""Moves that change the size: a settled instance, the ask that moves it, and who pays how much."""

from __future__ import annotations

from typing import Any

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.model.admission import AdmissionOutcome, Admitted
from fleet.model.resources import Amounts
from tests.support import fleet_setup
from tests.support.charge_requests import NodeAsk
from tests.support.fleet_setup import ask

Three = tuple[int, int, int]


def to(db: Database, node_id: int, instance: str, **how: Any) -> NodeAsk:
    """The move of an instance, in the size asked for, from what its charge holds now."""
    return ask(node_id, instance_uuid=instance, held=held(db, instance), **how)


def held(db: Database, instance: str) -> Amounts:
    return next(charge.amounts for charge in charges.of_instance(db, instance) if charge.role == "primary")


def begun(db: Database, wanted: NodeAsk) -> Admitted:
    outcome: AdmissionOutcome = fleet_setup.begin(db, wanted)
    assert isinstance(outcome, Admitted), outcome
    return outcome


def settled(db: Database, wanted: NodeAsk) -> bool:
    """The instance arrived: its row says where it is, and its size."""
    return fleet_setup.arrive(db, wanted.instance_uuid, wanted, size=True)


def claimed(db: Database, claim: str) -> Three:
    row = fleet_setup.claim_row(db, claim)
    return row["used_cpus"], row["used_memory_mb"], row["used_disk_gb"]
