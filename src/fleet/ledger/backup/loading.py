"""Detects that a dump was loaded, also if the operator has not run `fleet ctl after-restore`.

The leading reconciler stamps a row once a minute. A load creates the row's table anew, and MariaDB knows when. So a
table that is younger than its stamp comes from a dump, or from a copy of the server's files. A server that was set up
from such a copy less than a minute before it became the writer looks the same, which only costs a survey of the nodes.
"""

from typing import Final, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.summaries import Subject

STAMP_SECONDS: Final = 60

TABLE_CREATED = Sql("""
    SELECT UNIX_TIMESTAMP(CREATE_TIME) * 1000000 FROM information_schema.TABLES
    WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'summaries'
""")
# These two use only columns that every format has.
STAMPED_AT = Sql(f"SELECT updated_at FROM summaries WHERE name = '{Subject.STAMP}'")
RENEW = Sql(f"UPDATE summaries SET updated_at = {{now}} WHERE name = '{Subject.STAMP}'")


class Stamp(NamedTuple):
    was_loaded: bool  # since it was written
    is_due: bool


def read(db: Database) -> Stamp:
    created_at_us = table_created_at_us(db)
    if created_at_us is None:
        return Stamp(was_loaded=False, is_due=False)
    stamp = summaries.get(db, Subject.STAMP)
    if stamp is None:
        return Stamp(was_loaded=False, is_due=True)
    # After the clock has stepped back, the stamp can be older than the table that it was written to.
    is_other_table = stamp.body["table_created_at_us"] != created_at_us
    # A stamp from the future cannot be compared with the table, which may then have been loaded.
    was_loaded = is_other_table and (created_at_us > stamp.updated_at_us or stamp.age_seconds < 0)
    return Stamp(was_loaded=was_loaded, is_due=was_loaded or not 0 <= stamp.age_seconds < STAMP_SECONDS)


def stamp(db: Database) -> None:
    body = {"table_created_at_us": table_created_at_us(db)}
    db.unit(lambda conn: summaries.store(conn, Subject.STAMP, body))


def looks_loaded(db: Database) -> bool:
    """For a ledger of any format."""
    created_at_us = table_created_at_us(db)
    stamped_at_us = None if created_at_us is None else STAMPED_AT.scalar(db)
    return stamped_at_us is not None and bool(created_at_us > stamped_at_us)


def vouch(db: Database) -> None:
    """Say that the ledger lacks no write, although a revision or a rollback has made the stamp's table anew."""
    if looks_loaded(db):
        db.unit(RENEW.run)


def table_created_at_us(db: Database) -> int | None:
    """None: SQLite does not record it."""
    created_at_us = None if db.is_sqlite else TABLE_CREATED.scalar(db)
    return None if created_at_us is None else int(created_at_us)
