"""The ids of nodes by name. This read is cheap enough to repeat every few seconds."""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

IDS = Sql("SELECT id, name FROM nodes WHERE state <> 'deleted' [AND backend = :backend]")


def ids(db: Database, *, backend: str | None = None) -> dict[str, int]:
    return {row["name"]: row["id"] for row in IDS.all(db, backend=backend)}
