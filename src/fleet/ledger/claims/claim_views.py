"""Reads of claims. An expired claim reads as active until it is folded, because it holds its capacity until then."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, Self

from fleet.ledger.capacity import cluster
from fleet.ledger.claims import resource_limits
from fleet.ledger.claims.claim_charges import DELETED
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Source, Sql, amounts_of, from_row
from fleet.ledger.records import events
from fleet.model.base.timestamps import iso
from fleet.model.capacity.resources import Amounts

# The `expires_at` of a claim that never expires: 9999-01-01. Unlike NULL, it needs no case in any comparison.
NEVER_US: Final = 253_370_764_800_000_000

_CLAIMS = """
    SELECT k.*, k.expires_at <= {now} AS ended, n.deleted_at AS namespace_deleted_at
    FROM namespace_claims k LEFT JOIN namespaces n ON n.name = k.namespace
"""
GET = Sql(f"{_CLAIMS} WHERE k.uuid = :uuid")
LIST = Sql(f"""
    {_CLAIMS} WHERE 1 = 1 [AND k.namespace = :namespace]
        [AND (k.created_at < :at OR (k.created_at = :at AND k.uuid < :uuid))]
    ORDER BY k.created_at DESC, k.uuid DESC LIMIT :limit
""")
COVERING = Sql(f"{_CLAIMS} WHERE k.active_namespace IN :namespaces AND k.expires_at > {{now}}")
ALL_COVERING = Sql(f"{_CLAIMS} WHERE k.active_namespace IS NOT NULL AND k.expires_at > {{now}} ORDER BY k.namespace")
RESOURCE_LIMITS = Sql("""
    SELECT namespace, uuid, limit_resources FROM namespace_claims
    WHERE active_namespace IS NOT NULL AND expires_at > {now} ORDER BY active_namespace
""")
ACTIVE = Sql("SELECT uuid FROM namespace_claims WHERE active_namespace = :namespace")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimView:
    uuid: str
    namespace: str
    coverage_state: str  # active or expired
    limits: Amounts
    used: Amounts
    expires_at_us: int
    created_at_us: int
    updated_at_us: int
    namespace_deleted_at_us: int | None = None
    expired: bool = False  # when it was read; this does not wait for the fold
    limit_resources: Mapping[str, int] = field(default_factory=dict)
    used_resources: Mapping[str, int] = field(default_factory=dict)  # of those that have a limit

    @property
    def expires_at(self) -> str | None:
        return expiry_text(self.expires_at_us)

    @classmethod
    def from_dict(cls, form: Record) -> Self:
        return cls(**{**form, "limits": Amounts(**form["limits"]), "used": Amounts(**form["used"])})


def get(db: Database, namespace: str, uuid: str) -> ClaimView | None:
    row = GET.first(db, uuid=uuid)
    return view_of(db, row) if row and row["namespace"] == namespace else None


def was_of(db: Database, namespace: str, uuid: str) -> bool:
    """Whether a deleted claim belonged to the namespace, according to its last event."""
    last = events.listing(db, "claim", uuid, limit=1)
    return bool(last) and last[0].message == DELETED and last[0].payload.get("namespace") == namespace


def listing(db: Database, namespace: str | None, limit: int, after: tuple[int, str] | None = None) -> list[ClaimView]:
    """Return the claims of one namespace or of all, newest first."""
    at, uuid = after or (None, None)
    return [view_of(db, row) for row in LIST.all(db, namespace=namespace, at=at, uuid=uuid, limit=limit)]


def active(db: Source, namespace: str) -> str | None:
    return next(iter(ACTIVE.scalars(db, namespace=namespace)), None)


def covering(db: Database, namespaces: Collection[str]) -> dict[str, ClaimView]:
    """Return the claims that would pay for the next instance of these namespaces."""
    return {row["namespace"]: view_of(db, row) for row in COVERING.all(db, namespaces=namespaces)}


def all_covering(db: Database) -> list[ClaimView]:
    return [view_of(db, row) for row in ALL_COVERING.all(db)]


def without_limit_on(db: Database, resource: str) -> dict[str, str]:
    """Return the uuids of the active claims that do not limit a resource, by namespace."""
    return {
        row["namespace"]: row["uuid"]
        for row in RESOURCE_LIMITS.all(db)
        if resource not in resource_limits.limits_of(row)
    }


def view_of(source: Source, row: Record) -> ClaimView:
    limits = resource_limits.limits_of(row)
    return from_row(
        ClaimView,
        row,
        limits=amounts_of(row, "limit_"),
        used=cluster.counted_use(row),
        expired=bool(row["ended"] or row["folded"]),
        limit_resources=limits,
        used_resources=dict.fromkeys(limits, 0)
        if row["folded"]
        else resource_limits.use(source, row["namespace"], limits),
    )


def expiry_text(expires_at_us: int) -> str | None:
    """Return None for a claim that never expires."""
    return None if expires_at_us == NEVER_US else iso(expires_at_us)
