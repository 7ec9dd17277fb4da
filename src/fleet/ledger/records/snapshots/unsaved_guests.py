"""The guests without a backup, and the admin's word that a guest needs none.

Only the admin's `off` ends the condition. The namespace `system` is the admin's own, so only a tenant's guest needs the
column `is_backup_waived`. It also says that the admin accepts settings below the cluster's policy.
"""

from collections.abc import Collection
from dataclasses import dataclass
from functools import partial
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.db.statements import Sql, from_row
from fleet.ledger.records.snapshots.coverage import RECENT_SINCE
from fleet.ledger.records.snapshots.disk_snapshots import IS_GOOD
from fleet.ledger.records.snapshots.snapshot_policies import COVER, IS_EXTERNAL, IS_UNDER_POLICY, JOIN_POLICY
from fleet.ledger.records.snapshots.snapshot_schedules import HAS_DISKS
from fleet.model.snapshots.snapshot_coverage import Cover
from fleet.names import SYSTEM

GRACE_SECONDS: Final = 86_400

_IS_OFF = "JSON_EXTRACT(request, '$.snapshot_policy') IS NOT NULL"
_IS_SCHEDULED = f"({IS_UNDER_POLICY} OR {COVER} = '{Cover.SCHEDULE}')"
OLDEST = Sql(f"""
    SELECT i.uuid, i.name, i.namespace, COUNT(*) OVER () AS total FROM instances i {JOIN_POLICY}
    WHERE {HAS_DISKS} AND i.created_at < {{now}} - {GRACE_SECONDS * 1_000_000}
        AND NOT {IS_EXTERNAL} AND {COVER} <> '{Cover.NO_DISK}'
        AND NOT ({_IS_OFF} AND (i.is_backup_waived OR i.namespace = '{SYSTEM}'))
        AND (:with_scheduled OR NOT {_IS_SCHEDULED})
        AND NOT EXISTS (SELECT 1 FROM disk_snapshots s
            WHERE s.instance_uuid = i.uuid AND s.created_at >= {RECENT_SINCE} AND {IS_GOOD})
    ORDER BY i.created_at, i.uuid LIMIT :limit
""")
WAIVE = Sql("UPDATE instances SET is_backup_waived = 1 WHERE uuid IN :uuids")
END_WAIVER = Sql("UPDATE instances SET is_backup_waived = 0 WHERE uuid = :uuid")


@dataclass(frozen=True, slots=True, kw_only=True)
class UnsavedGuest:
    uuid: str
    name: str
    namespace: str


def oldest(db: Database, limit: int, *, with_scheduled: bool = True) -> Excerpt[UnsavedGuest]:
    """Return the guests that are older than a day and have no recent good snapshot, unless the admin took them out."""
    return Excerpt.of(OLDEST.all(db, limit=limit, with_scheduled=with_scheduled), partial(from_row, UnsavedGuest))


def waive(db: Database, uuids: Collection[str]) -> None:
    """Record the admin's consent to the guests' snapshot settings. A change of `snapshot_policy` ends the consent."""
    db.unit(lambda conn: WAIVE.run(conn, uuids=uuids))
