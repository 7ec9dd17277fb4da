"""The open snapshots and forks of an instance, and the deletes that have waited for them."""

from collections.abc import Sequence

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.queue.queue_order import IS_FORK_OF_SOURCE
from fleet.model.operations.operation import SCHEDULED
from fleet.model.operations.operation_params import DestructiveParams

_OPEN = "SELECT uuid FROM operations o WHERE state IN ('pending', 'running')"
_FORKS = f"{_OPEN} AND {IS_FORK_OF_SOURCE}"
FORKS = Sql(_FORKS)
_REQUESTED = f"""
    {_OPEN} AND instance_uuid = :source AND kind = 'snapshot' AND step <> '{SCHEDULED}' AND cancel_requested_at IS NULL
    UNION ALL {_FORKS} AND cancel_requested_at IS NULL
"""
REQUESTED = Sql(_REQUESTED)
HOLDING_UP = Sql(f"{_REQUESTED} UNION ALL {_OPEN} AND instance_uuid = :source AND kind = 'delete'")
WITH_WAITING_DELETE = Sql(f"""
    SELECT instance_uuid FROM operations WHERE instance_uuid IN :instances AND state IN ('pending', 'running')
        AND kind = 'delete' AND INSTR(params, '{DestructiveParams.key("awaited_copies")}') > 0
""")


def forks_of(db: Database, source: str) -> list[str]:
    """Return the uuids of the operations."""
    return FORKS.scalars(db, source=source)


def requested_of(db: Database, source: str) -> list[str]:
    """Return the uuids of the operations that a user has asked for, and has not cancelled."""
    return REQUESTED.scalars(db, source=source)


def hold_up_delete(db: Database, source: str) -> bool:
    """Whether a requested copy is open, or a delete that has not read its result yet."""
    return bool(HOLDING_UP.scalars(db, source=source))


def with_waiting_delete(db: Database, instance_uuids: Sequence[str]) -> set[str]:
    return set(WITH_WAITING_DELETE.scalars(db, instances=instance_uuids)) if instance_uuids else set()
