"""An operation's place in the queue of the instance `:source`, in which its forks take their turn too.

The place is `created_at`. The clock alone cannot give it: SQLite's counts only milliseconds, and MariaDB's steps back
when it is corrected or another server becomes the writer. A restore could then overtake the snapshot before it.
"""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

IS_FORK_OF_SOURCE: Final = """o.node_id = (SELECT node_id FROM instances WHERE uuid = :source)
    AND o.kind = 'fork' AND INSTR(o.params, :source) > 0"""
_OWN = """FROM operations o FORCE INDEX (ix_operations_instance_uuid)
    WHERE o.instance_uuid = :source AND o.state IN ('pending', 'running') AND o.kind <> 'clean'"""
_FORKS = f"""FROM operations o FORCE INDEX (ix_operations_node_id_state)
    WHERE o.state IN ('pending', 'running') AND {IS_FORK_OF_SOURCE}"""
_AFTER_LAST = "SELECT COALESCE(MAX(o.created_at), 0) + 1"
# Inside an INSERT this takes no locks. Inside an UPDATE, MariaDB would lock the earlier operations.
END_OF_QUEUE: Final = f"SELECT {{greatest}}({{now}}, ({_AFTER_LAST} {_OWN}), ({_AFTER_LAST} {_FORKS})) AS at"
READ_END = Sql(END_OF_QUEUE)
ANY_QUEUED = Sql(f"SELECT 1 {_OWN} UNION ALL SELECT 1 {_FORKS}")


def is_empty(db: Database, instance_uuid: str) -> bool:
    return not ANY_QUEUED.scalars(db, source=instance_uuid)


def end_us(db: Database, instance_uuid: str) -> int:
    """Return the present, or the first moment after the last of the queue if that is later."""
    return int(READ_END.scalar(db, source=instance_uuid))
