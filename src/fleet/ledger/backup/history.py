"""What the ledger knows about its own backups."""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import summaries

# The API creates this namespace at its first start, and nobody can delete it.
BEGINNING = Sql("SELECT created_at, ({now} - created_at) / 1e6 AS age_seconds FROM namespaces WHERE name = 'system'")


def ledger_id(db: Database) -> str | None:
    """Tells a ledger from one that replaced it; a restore brings the id back. None: no API has used the ledger."""
    beginning = BEGINNING.first(db)
    return None if beginning is None else f"{beginning['created_at']:x}"


def record_success(db: Database, host: str, path: str) -> None:
    db.unit(lambda conn: summaries.store(conn, summaries.Subject.BACKUP, {"host": host, "path": path}))


def seconds_without_backup(db: Database) -> float | None:
    """Counts from the ledger's beginning if no backup has ever succeeded."""
    last = summaries.get(db, summaries.Subject.BACKUP)
    if last is not None:
        return last.age_seconds
    beginning = BEGINNING.first(db)
    return None if beginning is None else float(beginning["age_seconds"])
