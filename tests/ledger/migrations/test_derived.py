"""A released revision always sends the same DDL, although the early ones are derived from `schema.py`."""

from pathlib import Path

from sqlalchemy import event

from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database

PINNED = Path(__file__).parent / "revisions"
RELEASED = [f"r{number:04}" for number in range(1, 13)]


def ddl_of_released_revisions(db: Database) -> list[str]:
    lines: list[str] = []
    statements: list[str] = []

    @event.listens_for(db.migration_engine, "before_cursor_execute")
    def collect(_conn, _cursor, statement, *_more):
        if statement.split()[0] in {"CREATE", "ALTER", "DROP"} and "alembic_version" not in statement:
            statements.append(f"{statement.strip()};")

    for revision in RELEASED:
        lines.append(f"-- {revision}")
        migrate.run_alembic(db, revision)
        # Alembic creates a table's indexes in no fixed order.
        lines += [line.rstrip().expandtabs(4) for statement in sorted(statements) for line in statement.splitlines()]
        statements.clear()
    return lines


def test_released_revisions_do_not_change(ledger_url: str) -> None:
    db = Database(ledger_url)
    sent = ddl_of_released_revisions(db)
    db.close()

    path = PINNED / ("sqlite.sql" if db.is_sqlite else "mariadb.sql")
    assert sent == path.read_text().splitlines(), "a schema change needs a new revision; see migrations/derived.py"
