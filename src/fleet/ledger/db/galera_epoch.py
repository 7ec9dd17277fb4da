"""Tells that a Galera cluster was started without some of its members, which may have had the last writes.

With `sf_galera_start_without_one`, each such start gives the cluster a new UUID with a mark (docs/adr/0069).
"""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

MARK: Final = "-8fee-"  # the third group. Galera's own UUIDs have version 1 there.

CLUSTER = Sql("SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'")


def read(db: Database) -> str | None:
    """Return the cluster's UUID. None: no Galera, or no such start."""
    if db.is_sqlite:
        return None
    for row in CLUSTER.all(db):
        uuid = str(row["Value"])
        if uuid.startswith(MARK, 13):
            return uuid
    return None
