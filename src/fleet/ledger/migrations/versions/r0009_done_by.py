"""An indexed column for the actor of an event. Old rows are filled in batches; an interrupted run starts again."""

from alembic import op
from sqlalchemy import Column, Connection, String, inspect, text

revision = "r0009"
down_revision = "r0008"

STRETCH = 10_000
CHARACTERS = 255
NUMBERS = text("SELECT MIN(id) AS oldest, MAX(id) AS newest FROM events")
BY = {"mysql": "JSON_VALUE(payload, '$.by')", "sqlite": "json_extract(payload, '$.by')"}


def upgrade() -> None:
    if "done_by" not in {column["name"] for column in inspect(op.get_bind()).get_columns("events")}:
        op.add_column("events", Column("done_by", String(CHARACTERS), nullable=True))
    _fill(op.get_bind())
    op.create_index("ix_events_done_by_id", "events", ["done_by", "id"])


def _fill(conn: Connection) -> None:
    is_sqlite = conn.dialect.name == "sqlite"
    by = BY["sqlite" if is_sqlite else "mysql"]
    known = conn.execute(NUMBERS).one()
    stretch = text(
        f"UPDATE events SET done_by = SUBSTR({by}, 1, {CHARACTERS}) "
        f"WHERE id >= :first AND id < :following AND {by} IS NOT NULL"
    )
    for first in range(known.oldest or 0, (known.newest or 0) + 1, STRETCH):
        conn.execute(stretch, {"first": first, "following": first + STRETCH})
        if not is_sqlite:
            # MariaDB has committed the ALTER TABLE already, and short transactions keep the table usable.
            conn.execute(text("COMMIT"))
