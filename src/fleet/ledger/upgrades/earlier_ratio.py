"""The row in which a revision has stored the earlier default of RAM_OVERCOMMIT_RATIO. Its author tells its state.

Like a revision, these writes record no event.
"""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import samples
from fleet.ledger.records.control_plane import cluster_config

UNCHECKED: Final = "upgrade, unchecked"
KEPT: Final = "upgrade"

_IS_RATIO = "name = 'RAM_OVERCOMMIT_RATIO'"
AUTHOR = Sql(f"SELECT updated_by FROM config WHERE {_IS_RATIO}")
KEEP = Sql(f"UPDATE config SET updated_by = :kept, updated_at = {{now}} WHERE {_IS_RATIO} AND updated_by = :unchecked")
DROP = Sql(f"DELETE FROM config WHERE {_IS_RATIO} AND updated_by = :unchecked")


def author(db: Database) -> str | None:
    """Return None if the ratio has its default."""
    row = AUTHOR.first(db)
    return None if row is None else str(row["updated_by"])


def keep(db: Database) -> None:
    db.unit(lambda conn: KEEP.run(conn, kept=KEPT, unchecked=UNCHECKED))


def drop(db: Database) -> None:
    """After an interruption, a node's limit follows with its next sample."""
    db.unit(lambda conn: DROP.run(conn, unchecked=UNCHECKED))
    samples.recompute_limits(db, "memory_mb", cluster_config.load)
