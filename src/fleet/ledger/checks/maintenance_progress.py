"""When a maintenance has last made progress: a node changed its state, or a guest was moving, stopping or starting."""

from collections.abc import Sequence

from fleet.ledger.db.statements import Source, Sql
from fleet.model.operations.waits import DiskWait
from fleet.model.tasks.maintenance import IN_WAVE, Member, Options
from fleet.model.tasks.task import Task
from fleet.model.tasks.task_params import RebalanceDetails

# An operation that a worker holds has time limits of its own. The retries for an offline storage have none.
_WORKED_AT = f"""MAX(CASE WHEN o.state = 'running' AND o.lease_expires_at > {{now}} THEN {{now}}
    WHEN o.waits_for IS NULL OR o.waits_for = '{DiskWait.SURVEY}' OR o.finished_at IS NOT NULL THEN o.updated_at END)"""
# The drains of the wave, which the operator may have repeated; the returns of displaced guests; the stopped guests.
WORKED_AT = Sql(f"""
    SELECT {_WORKED_AT} FROM maintenance_nodes n
        JOIN tasks t ON t.node = n.node AND (t.id = n.drain_id OR t.created_at >= n.state_at)
        JOIN task_moves m ON m.task_id = t.id JOIN operations o ON o.uuid = m.operation_id
    WHERE n.state IN :in_wave
    UNION ALL SELECT {_WORKED_AT} FROM tasks t
        JOIN task_moves m ON m.task_id = t.id JOIN operations o ON o.uuid = m.operation_id
    WHERE t.kind = 'rebalance' AND t.created_at >= :created_at
        AND JSON_EXTRACT(t.details, '{RebalanceDetails.path("put_back")}') IS NOT NULL
        AND (t.finished_at IS NULL OR t.finished_at > :changed_at)
    UNION ALL SELECT {_WORKED_AT} FROM maintenance_guests g JOIN operations o ON o.instance_uuid = g.instance_uuid
    WHERE o.kind IN ('start', 'stop') AND o.state <> 'failed'
""")


def last_at_us(source: Source, task: Task, members: Sequence[Member]) -> int:
    changed_at = max((member.state_at_us for member in members), default=task.created_at)
    worked_at = WORKED_AT.scalars(source, in_wave=IN_WAVE, created_at=task.created_at, changed_at=changed_at)
    return max(int(at_us or 0) for at_us in (changed_at, *worked_at))


def idle_seconds(task: Task, progress_at_us: int) -> int:
    """The settle time is a planned wait, and does not count."""
    return max(0, (task.read_at - progress_at_us) // 1_000_000 - Options.of(task.details).settle_seconds)
