"""Reads of the cluster's capacity row."""

from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Record, Sql, amounts_of, each, from_row
from fleet.model.capacity.payer import Headroom
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, Amounts
from fleet.model.errors import InvariantViolation

UNUSED = each("""(SELECT COALESCE(SUM({greatest}(0, limit_# - used_#)), 0)
    FROM namespace_claims WHERE folded = 0) AS claims_unused_#""")
READ = Sql(f"SELECT k.*, {UNUSED} FROM cluster_capacity k WHERE k.id = 1")
MISSING = "the row of cluster_capacity is missing; `fleet ctl migrate-db` makes it"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    total: dict[str, int | None]  # None: a counted node has no limit
    claimed: dict[str, int]
    unclaimed_used: dict[str, int]
    overage: dict[str, int]
    claims_unused: dict[str, int]
    left: dict[str, int | None]  # for namespaces without a claim, and for new claims; may be negative
    counted_nodes: int
    updated_at_us: int


def require(row: Record | None) -> Record:
    """A missing cluster row is a broken database, and must never be reported as a full cluster."""
    if row is None:
        raise InvariantViolation(MISSING)
    return row


def view(db: Database) -> ClusterView:
    row = require(READ.first(db))
    total = {name: None if row[f"unlimited_{name}"] else row[f"total_{name}"] for name in CLUSTER_DIMENSIONS}
    groups = {group: by_dimension(row, group) for group in ("claimed", "unclaimed_used", "overage", "claims_unused")}
    return from_row(ClusterView, row, total=total, left=unclaimed(row).left, **groups)


def unclaimed(row: Record) -> Headroom:
    """Return what the cluster's guard compares: capacity outside claims, and its use including the claims' overage."""
    limit = {}
    used = {}
    for name in CLUSTER_DIMENSIONS:
        limit[name] = None if row[f"unlimited_{name}"] else row[f"total_{name}"] - row[f"claimed_{name}"]
        used[name] = row[f"unclaimed_used_{name}"] + row[f"overage_{name}"]
    return Headroom(limit, used)


def headroom(row: Record, less: Amounts | None = None) -> Headroom:
    """Read the `limit_*` and `used_*` of a node or claim. `less` is a charge that the row includes already."""
    amounts = {name: amount for name, amount in (less or Amounts()).as_dict().items() if f"limit_{name}" in row}
    counted = counted_use(row).as_dict()
    used = {name: counted[name] - amount for name, amount in amounts.items()}
    return Headroom({name: row[f"limit_{name}"] for name in used}, used)


def counted_use(row: Record) -> Amounts:
    """Return what counts against the limits of a node or claim. Only a claim has exclusive use."""
    return amounts_of(row, "used_") + amounts_of(row, "exclusive_")


def by_dimension(row: Record, group: str) -> dict[str, int]:
    return {name: int(row[f"{group}_{name}"]) for name in CLUSTER_DIMENSIONS}


def now_us(db: Database) -> int:
    return int(NOW.scalar(db))
