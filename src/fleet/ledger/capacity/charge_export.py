"""Reads every charge with its instance, for a saved cluster view."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from fleet.ledger.capacity.charges import charge_of
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, from_row
from fleet.ledger.nodes.neighbours import TAGS_AND_STATE
from fleet.ledger.records.instance_queries import watches
from fleet.model.capacity.admission import Charge
from fleet.model.scheduling.neighbour_rules import NeighbourRules

PAGE = Sql(f"""
    SELECT ch.*, {TAGS_AND_STATE}, {watches.RULES}
    FROM charges ch LEFT JOIN instances i ON i.uuid = ch.instance_uuid
    WHERE ch.id > :after ORDER BY ch.id LIMIT 2000
""")


@dataclass(frozen=True, slots=True)
class PlacedCharge:
    charge: Charge
    tags: Mapping[str, str]
    terminating: bool
    rules: NeighbourRules | None


def everything(db: Database) -> Iterator[PlacedCharge]:
    """Yield all charges, oldest first. Each page is a separate read, so only half of a move may appear."""
    after = 0
    while rows := PAGE.all(db, after=after):
        for row in rows:
            yield from_row(PlacedCharge, row, charge=charge_of(row), rules=watches.rules_of(row["rules"]))
        after = rows[-1]["id"]
