"""What the verification of stored files has found, and what it has to read next."""

from collections.abc import Collection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

REQUEST = Sql(
    "UPDATE disk_snapshots SET verify_requested_at = {now} WHERE uuid IN :uuids AND verify_requested_at IS NULL"
)


def request(db: Database, uuids: Collection[str]) -> None:
    db.unit(lambda conn: REQUEST.run(conn, uuids=uuids))
