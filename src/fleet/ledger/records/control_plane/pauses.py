"""A pause is a time in which all reconcilers were stopped on purpose, as in an upgrade. It counts against nobody.

| after a pause                                        | lasts until                                            |
|------------------------------------------------------|--------------------------------------------------------|
| no node becomes missing, and no task takes a step    | all nodes have sent a sample, at most `RETURN_SECONDS` |
| no move is withdrawn because its worker is silent    | `RETURN_SECONDS` have passed                           |
| the deadline of an operation, a task or a wait       | it has got back the pause and `RETURN_SECONDS`         |
| a condition that was found before causes no message  | it has lasted for its usual time again                 |

A crash or a power cut is no pause: the leader has not given up its lease then, and a dead host needs its recovery.
"""

from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Source, Sql
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.reconcilers import LEASE_NAME
from fleet.ledger.records.control_plane.summaries import Subject

PAUSE_SECONDS_MIN: Final = 15  # a leader stores the summary `NODES` every 5 s
RETURN_SECONDS: Final = 180  # the nodes' daemons start after those of the control hosts

LOCK = Sql(f"SELECT expires_at FROM leases WHERE name = '{LEASE_NAME}' {{for_update}}")
# The ledger of an early release has no summary.
SINCE_RESIGNATION = Sql(f"""
    SELECT {{now}} AS now_us, COALESCE(
        (SELECT MAX(updated_at) FROM summaries WHERE name IN ('{Subject.NODES}', '{Subject.PAUSE}')),
        (SELECT MAX(sample_at) FROM scheduler_node_capacity), {{now}}) AS began_at
    FROM leases WHERE name = '{LEASE_NAME}' AND expires_at = 0
""")
# In the lock order.
POSTPONEMENTS: Final = (
    Sql("""
        UPDATE instances SET wait_deadline_at = wait_deadline_at + :lost_us
        WHERE state = 'pending' AND wait_deadline_at > :began_at
    """),
    Sql("""
        UPDATE operations SET deadline_at = deadline_at + :lost_us
        WHERE state IN ('pending', 'running') AND deadline_at > :began_at
    """),
    Sql("UPDATE tasks SET deadline_at = deadline_at + :lost_us WHERE state = 'running' AND deadline_at > :began_at"),
    Sql("""
        UPDATE task_moves SET retry_at = :began_at + :lost_us
        WHERE operation_id IN (SELECT uuid FROM operations WHERE state IN ('pending', 'running')) AND state = 'moving'
    """),
    Sql("""
        UPDATE node_spawns SET deadline_at = deadline_at + :lost_us
        WHERE state NOT IN ('ready', 'failed', 'cancelled') AND deadline_at > :began_at
    """),
    Sql("UPDATE conditions SET counts_from = {now}"),
)
SILENT_SINCE = Sql("""
    SELECT 1 FROM scheduler_node_capacity WHERE state IN ('active', 'error') AND sample_at < :ended_at LIMIT 1
""")


def end(db: Database) -> None:
    """Each reconciler calls this at its start. Only the first one after a pause changes anything."""

    def postpone(conn: Connection) -> None:
        LOCK.run(conn)
        pause = _find(conn)
        if pause is None:
            return
        lost_us = pause["now_us"] - pause["began_at"] + RETURN_SECONDS * 1_000_000
        for statement in POSTPONEMENTS:
            statement.run(conn, began_at=pause["began_at"], lost_us=lost_us)
        summaries.store(conn, Subject.PAUSE, {})

    if is_open(db):
        db.unit(postpone)


def is_open(db: Database) -> bool:
    """The API and the nodes may be back before a reconciler has postponed the deadlines."""
    return _find(db) is not None


def _find(source: Source) -> Record | None:
    pause = SINCE_RESIGNATION.first(source)
    if pause is None or pause["now_us"] - pause["began_at"] < PAUSE_SECONDS_MIN * 1_000_000:
        return None
    return pause


def awaits_nodes(db: Database) -> bool:
    """Whether a pause has just ended, and a node that was there before it has sent no sample since."""
    ended = summaries.get(db, Subject.PAUSE)
    if ended is None or ended.age_seconds >= RETURN_SECONDS:
        return False
    return SILENT_SINCE.first(db, ended_at=ended.updated_at_us) is not None
