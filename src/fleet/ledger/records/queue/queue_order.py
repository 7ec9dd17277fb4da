"""An operation's place in the queue of the instance `:source`, in which its forks take their turn too.

The place is `created_at`. The clock alone cannot give it: SQLite's counts only milliseconds, and MariaDB's steps back
when it is corrected or another server becomes the writer. A restore could then overtake the snapshot before it.

Two kinds are also compared with a time of their instance, and so come after that time:

| kind                       | is later than   | because otherwise                                       |
|----------------------------|-----------------|---------------------------------------------------------|
| a restore or an evacuation | `descent_at`    | the descent would seem to include it already            |
| a clean-up                 | the revision    | the domain that it is to remove would seem to be newer  |

Moves and removals also follow those that have ended, because their order says which nodes may still have a domain
(`addresses.py`, `services/recovery/sole_writer.py`).
"""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.lifecycle import OperationKind

IS_FORK_OF_SOURCE: Final = """o.node_id = (SELECT node_id FROM instances WHERE uuid = :source)
    AND o.kind = 'fork' AND INSTR(o.params, :source) > 0"""
_OWN = """FROM operations o FORCE INDEX (ix_operations_instance_uuid)
    WHERE o.instance_uuid = :source AND o.state IN ('pending', 'running') AND o.kind <> 'clean'"""
_FORKS = f"""FROM operations o FORCE INDEX (ix_operations_node_id_state)
    WHERE o.state IN ('pending', 'running') AND {IS_FORK_OF_SOURCE}"""
_AFTER_LAST = "SELECT COALESCE(MAX(o.created_at), 0) + 1"
_YEAR_US = 366 * 86_400 * 1_000_000  # a revision can come from a node, and need not be a plausible time
_AFTER_INSTANCE = f"""COALESCE((SELECT CASE WHEN :kind IN ('restore', 'evacuate') THEN descent_at + 1
    WHEN :kind = 'clean' AND revision < {{now}} + {_YEAR_US} THEN revision END
    FROM instances WHERE uuid = :source), 0)"""
_MOVES_AND_REMOVALS = "('migrate', 'evacuate', 'clean', 'delete')"
_EARLIER_MOVES = f"""FROM operations o FORCE INDEX (ix_operations_instance_uuid)
    WHERE o.instance_uuid = :source AND o.kind IN {_MOVES_AND_REMOVALS}"""
_AFTER_MOVES = f"CASE WHEN :kind IN {_MOVES_AND_REMOVALS} THEN ({_AFTER_LAST} {_EARLIER_MOVES}) ELSE 0 END"
# Inside an INSERT this takes no locks. Inside an UPDATE, MariaDB would lock the earlier operations.
END_OF_QUEUE: Final = f"""SELECT {{greatest}}({{now}},
    ({_AFTER_LAST} {_OWN}), ({_AFTER_LAST} {_FORKS}), {_AFTER_INSTANCE}, {_AFTER_MOVES}) AS at"""
READ_END = Sql(END_OF_QUEUE)
ANY_AHEAD = Sql(f"""
    SELECT 1 {_OWN} UNION ALL SELECT 1 {_FORKS} UNION ALL SELECT 1 {_EARLIER_MOVES} AND o.created_at >= {{now}}
""")


def is_empty(db: Database, instance_uuid: str) -> bool:
    """Return whether a delete that is dated with the present has nothing to wait for, and overtakes nothing."""
    return not ANY_AHEAD.scalars(db, source=instance_uuid)


def end_us(db: Database, instance_uuid: str, kind: OperationKind) -> int:
    """Return the present, or the first moment after the last of the queue if that is later."""
    return int(READ_END.scalar(db, source=instance_uuid, kind=kind))
