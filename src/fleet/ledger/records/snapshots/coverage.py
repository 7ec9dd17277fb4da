"""Which guests have scheduled snapshots, and how old their last good one is."""

from collections.abc import Collection
from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import reached
from fleet.ledger.records.snapshots.disk_snapshots import IS_GOOD
from fleet.ledger.records.snapshots.snapshot_policies import COVER, FALLS_SHORT, IS_EXTERNAL, JOIN_MINIMUM, JOIN_POLICY
from fleet.ledger.records.snapshots.snapshot_schedules import HAS_DISKS, IS_LATE
from fleet.model.access.reach import Reach
from fleet.model.snapshots.snapshot_coverage import RECENT_DAYS, Cover, Coverage, PolicyException

# Part of statements about an instance `i`. A snapshot that is older than this time is no backup.
RECENT_SINCE = f"""({{now}} - {RECENT_DAYS * 86_400_000_000}
    - COALESCE((SELECT r.every_us FROM snapshot_schedules r WHERE r.instance_uuid = i.uuid), 0))"""
_EXCEPTION = f"""CASE
    WHEN own.exception = '{PolicyException.UNDECIDED}' AND {COVER} = '{Cover.NAMESPACE_POLICY}' THEN own.exception
    WHEN {FALLS_SHORT} THEN
        CASE WHEN i.is_backup_waived THEN '{PolicyException.ACCEPTED}' ELSE '{PolicyException.UNDECIDED}' END
    WHEN own.exception IS NOT NULL AND {COVER} = '{Cover.NAMESPACE_POLICY}' THEN own.exception END"""
_GUESTS = f"""
    SELECT i.uuid, i.name, i.namespace, {COVER} AS cover, {_EXCEPTION} AS exception,
        EXISTS (SELECT 1 FROM snapshot_schedules s WHERE s.instance_uuid = i.uuid AND {IS_LATE}) AS is_late,
        (SELECT s.created_at FROM disk_snapshots s WHERE s.instance_uuid = i.uuid AND {IS_GOOD}
            ORDER BY s.created_at DESC LIMIT 1) AS saved_at,
        {RECENT_SINCE} AS recent_since
    FROM instances i {JOIN_POLICY} {JOIN_MINIMUM} WHERE {HAS_DISKS} AND NOT {IS_EXTERNAL}
        {reached.within("i.namespace", "i.uuid")} [AND i.uuid IN :uuids]
"""
_COVERAGE = f"""CASE WHEN cover = '{Cover.NO_DISK}' AND exception IS NULL THEN '{Coverage.NO_DISK}'
    WHEN cover IN ('{Cover.NO_DISK}', '{Cover.NO_POLICY}', '{Cover.POLICY_OFF}', '{Cover.ADOPTED}')
        THEN '{Coverage.UNCOVERED}'
    WHEN is_late THEN '{Coverage.OVERDUE}'
    WHEN exception = '{PolicyException.UNDECIDED}' THEN '{Coverage.WEAKER}'
    WHEN saved_at >= recent_since THEN '{Coverage.COVERED}' ELSE '{Coverage.WAITING}' END"""
_RANKS = " ".join(f"WHEN '{coverage}' THEN {rank}" for rank, coverage in enumerate(Coverage))
LIST = Sql(f"""
    SELECT uuid, name, namespace, cover, exception, {_COVERAGE} AS coverage FROM ({_GUESTS}) guests
    ORDER BY CASE {_COVERAGE} {_RANKS} END, saved_at, namespace, name, uuid LIMIT :limit OFFSET :skipped
""")
COUNT = Sql(f"SELECT {_COVERAGE} AS coverage, COUNT(*) AS guests FROM ({_GUESTS}) guests GROUP BY 1")


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestCoverage:
    uuid: str
    name: str
    namespace: str
    cover: Cover
    coverage: Coverage
    exception: PolicyException | None


def listing(
    db: Database, reach: Reach | None, limit: int, skipped: int = 0, *, uuids: Collection[str] | None = None
) -> list[GuestCoverage]:
    """The worst come first, and among equals the guest that has been unsaved longest."""
    return LIST.load(GuestCoverage, db, **reached.values_of(reach), uuids=uuids, limit=limit, skipped=skipped)


def counts(db: Database, reach: Reach | None = None) -> dict[Coverage, int]:
    found = {row["coverage"]: int(row["guests"]) for row in COUNT.all(db, **reached.values_of(reach), uuids=None)}
    return {coverage: found.get(coverage, 0) for coverage in Coverage}
