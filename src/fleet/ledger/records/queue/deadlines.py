"""Renewing the default deadlines of all that depends on a copy; see `model/operations/copy_deadline.py`.

Only work that was requested after a copy can wait for it. So a series of new copies keeps nothing else open for ever.
"""

from collections.abc import Collection
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import operations
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.copy_deadline import GRACE_SECONDS
from fleet.model.operations.operation import OperationView, StoredOperation
from fleet.model.operations.operation_params import DeadlineParams, ForkParams

# A node runs only a few of each at a time.
TAKE_TURNS: Final = {OperationKind.MIGRATE, OperationKind.FORK, OperationKind.SNAPSHOT}

_RENEWED = f"{{now}} + {GRACE_SECONDS} * 1000000"
_BINDING = DeadlineParams.path("binding_deadline")
_IS_DUE = f"deadline_at < {_RENEWED} AND JSON_EXTRACT(params, '{_BINDING}') IS NULL"
# The deadline of a reboot or a sleep says when it is no longer wanted.
QUEUED = Sql(f"""
    SELECT uuid, ({_IS_DUE}) AS is_due FROM operations
    WHERE instance_uuid IN :instances AND finished_at IS NULL AND created_at >= :since
        AND (uuid = :copy OR kind NOT IN ('reboot', 'sleep'))
""")
# The moves of a maintenance belong to the drains of its nodes.
DUE_TASKS = Sql(f"""
    SELECT id FROM tasks t WHERE state = 'running' AND {_IS_DUE} AND EXISTS (
        SELECT 1 FROM task_moves m WHERE m.task_id = t.id AND (m.operation_id IN :operations
            OR (m.instance_uuid IN :instances AND m.state IN ('planned', 'waiting') AND t.created_at >= :since)))
    UNION
    SELECT id FROM tasks t WHERE state = 'running' AND kind = 'maintenance' AND {_IS_DUE} AND EXISTS (
        SELECT 1 FROM task_moves m JOIN maintenance_nodes member ON member.drain_id = m.task_id
        WHERE member.task_id = t.id AND m.operation_id IN :operations)
""")
RENEW_OPERATIONS = Sql(f"UPDATE operations SET deadline_at = {_RENEWED} WHERE uuid IN :ids AND finished_at IS NULL")
RENEW_TASKS = Sql(
    f"UPDATE tasks {{by_primary_key}} SET deadline_at = {_RENEWED} WHERE id IN :ids AND state = 'running'"
)
# A task that makes room has the id of the instance that waits for it. The end of the task expires that wait.
RENEW_WAITS = Sql(f"""
    UPDATE instances {{by_primary_key}} SET wait_deadline_at = {_RENEWED}
    WHERE uuid IN :ids AND node_id IS NULL AND wait_deadline_at > {{now}}
""")


def renew(db: Database, advancing: StoredOperation) -> None:
    """Write only the deadlines that are near. Each table has its own transaction, so no lock order applies."""
    copy = operations.get(db, advancing.uuid)
    if copy is None:
        return
    instances = _held_up_by(db, copy)
    queued = QUEUED.all(db, instances=instances, since=copy.created_at, copy=copy.uuid)
    uuids = [row["uuid"] for row in queued]
    task_ids = DUE_TASKS.scalars(db, operations=uuids, instances=instances, since=copy.created_at)
    _write(db, RENEW_OPERATIONS, [row["uuid"] for row in queued if row["is_due"]])
    _write(db, RENEW_TASKS, task_ids)
    _write(db, RENEW_WAITS, task_ids)


def _held_up_by(db: Database, copy: OperationView) -> set[str]:
    """Return the instances whose later operations wait for the copy."""
    instances = {copy.instance_uuid}
    if copy.kind in TAKE_TURNS:
        for other in operations.open_on(db, copy.node_id, copy.kind):
            if (
                other.state is OperationState.PENDING
                and not other.waits_for_pool
                and other.created_at >= copy.created_at
            ):
                instances.add(other.instance_uuid)
    for fork in operations.open_on(db, copy.node_id, OperationKind.FORK):
        pair = {fork.instance_uuid, ForkParams.of(fork.params).source}
        if pair & instances:
            instances |= pair
    return instances


def _write(db: Database, statement: Sql, ids: Collection[str]) -> None:
    if ids:
        db.unit(lambda conn: statement.run(conn, ids=ids))
