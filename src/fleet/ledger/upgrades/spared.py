"""Deletions that the backup has, and that the ledger has taken back since. The earlier release would carry them out.

The statements that change rows run on the loaded backup, so they use only the columns of the first release.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from sqlalchemy import Connection, inspect

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Sql
from fleet.ledger.upgrades import changes
from fleet.model.lifecycle import OperationKind

UUIDS_PER_STATEMENT: Final = 500
WHY: Final = "its delete had ended without success before the rollback"

SURVIVORS = Sql("""
    SELECT uuid FROM instances i WHERE uuid IN :uuids AND state NOT IN ('deleting', 'deleted') AND NOT EXISTS (
        SELECT 1 FROM operations o
        WHERE o.instance_uuid = i.uuid AND o.kind = 'delete' AND o.state IN ('pending', 'running'))
""")
CANCEL_DELETES = Sql("""
    UPDATE operations SET state = 'cancelled', error = :why, finished_at = {now}
    WHERE instance_uuid IN :uuids AND kind = 'delete' AND state IN ('pending', 'running')
""")
# The comparison of domains then gives the instance its real state.
KEEP_INSTANCES = Sql("UPDATE instances SET state = 'error', error = :why WHERE uuid IN :uuids AND state = 'deleting'")
# Like a snapshot that was being taken at the backup, it keeps its files, and a rebuild lists it from its manifest.
KEEP_SNAPSHOTS = Sql("UPDATE disk_snapshots SET state = 'creating' WHERE uuid IN :uuids AND state <> 'ready'")


def instances(db: Database) -> list[str]:
    """Return the instances whose delete was open at the upgrade, and has failed or was cancelled."""
    open_then = [operation.names for operation in changes.at_upgrade(db, "operations")]
    doomed = [instance_uuid for kind, instance_uuid in open_then if kind == OperationKind.DELETE]
    return [uuid for uuids in chunks(doomed, UUIDS_PER_STATEMENT) for uuid in SURVIVORS.scalars(db, uuids=uuids)]


def keep(db: Database, instance_uuids: Sequence[str], snapshot_uuids: Sequence[str]) -> None:
    """`snapshot_uuids` have become ready since the upgrade. The off-site copy can bring back a deleted one."""
    for uuids in chunks(instance_uuids, UUIDS_PER_STATEMENT):
        db.unit(partial(_keep_instances, uuids))
    with db.read() as conn:
        has_snapshots = inspect(conn).has_table("disk_snapshots")  # stored(0.1.0): its ledger has none
    for uuids in chunks(snapshot_uuids if has_snapshots else (), UUIDS_PER_STATEMENT):
        db.unit(partial(KEEP_SNAPSHOTS.run, uuids=uuids))


def _keep_instances(uuids: Sequence[str], conn: Connection) -> None:
    KEEP_INSTANCES.run(conn, uuids=uuids, why=WHY)
    CANCEL_DELETES.run(conn, uuids=uuids, why=WHY)
