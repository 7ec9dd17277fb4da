"""Reads the guests that have halted without a request to stop."""

from dataclasses import dataclass
from typing import Literal

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

HaltCause = Literal["panicked", "paused", "failed"]

# No index has `panicked` or `error`, so this reads each instance that has a guest.
HALTED = Sql("""
    SELECT i.uuid, i.name, i.namespace,
        CASE WHEN i.state = 'stopped' THEN 'failed' WHEN i.pause_reason IS NULL THEN 'panicked' ELSE 'paused' END
            AS cause,
        CASE WHEN i.state = 'stopped' THEN SUBSTR(i.error, 1, 200) ELSE i.pause_reason END AS detail
    FROM instances i
    WHERE ((i.state = 'running' AND (i.panicked = 1 OR i.pause_reason IS NOT NULL))
            OR (i.state = 'stopped' AND i.sleeping = 0 AND i.error IS NOT NULL))
        AND NOT EXISTS (SELECT 1 FROM operations o FORCE INDEX (ix_operations_instance_uuid)
            WHERE o.instance_uuid = i.uuid AND o.state IN ('pending', 'running')
                AND o.kind IN ('start', 'stop', 'reboot'))
    ORDER BY i.updated_at DESC, i.uuid
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class HaltedGuest:
    uuid: str
    name: str
    namespace: str
    cause: HaltCause
    detail: str | None


def listing(db: Database) -> list[HaltedGuest]:
    """Return the latest first. A guest whose start, stop or reboot is under way is being dealt with."""
    return HALTED.load(HaltedGuest, db)
