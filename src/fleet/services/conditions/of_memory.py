"""Nodes whose instances have more memory than the host can back."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import promised_memory
from fleet.model.conditions.condition import Condition, Severity
from fleet.model.conditions.condition import ConditionKind as Kind
from fleet.services.conditions.probes import Probe

PAUSE_SECONDS: Final = 30.0


def probe(db: Database) -> Probe:
    return Probe({Kind.MEMORY_OVERPROMISED}, partial(_find, db), PAUSE_SECONDS)


def _find(db: Database) -> Iterator[Condition]:
    # The sentence names no amount, because the savings of KSM change with each sample.
    for node in promised_memory.shortfalls_mb(db):
        yield Condition(
            kind=Kind.MEMORY_OVERPROMISED,
            key=node,
            severity=Severity.WARNING,
            object=node,
            sentence=f"The instances on {node} have more memory than the host can back. If they use it, the kernel "
            "kills some of them.",
            next_step=f"`fleet node show {node}` says how much is missing. Move or shrink instances, or add memory or "
            "swap. A RAM_OVERCOMMIT_RATIO of 1.0 admits no more than a host has.",
        )
