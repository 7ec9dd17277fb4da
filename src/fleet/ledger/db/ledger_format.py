"""The format of the ledger, which is its newest revision. A release uses only a ledger of its own format."""

from sqlalchemy import Connection, inspect
from sqlalchemy.exc import DBAPIError

from fleet.ledger.db.driver_errors import Trouble, classify
from fleet.model.errors import DatabaseUnavailable
from fleet.release import LEDGER_FORMAT


def read(conn: Connection) -> str | None:
    """Return None for an empty database."""
    try:
        # The table has one column, and r0036 renames it.
        found: str | None = conn.exec_driver_sql("SELECT * FROM alembic_version").scalar()
    except DBAPIError as error:
        if classify(error) is not Trouble.BUG or inspect(conn).has_table("alembic_version"):
            raise
        return None
    return found


def store(conn: Connection, revision: str) -> None:
    conn.exec_driver_sql("DELETE FROM alembic_version")
    conn.exec_driver_sql(f"INSERT INTO alembic_version VALUES ('{revision}')")


def require_own(found: str | None) -> None:
    if found is None:
        raise DatabaseUnavailable("the database has no tables yet; make them with `fleet ctl migrate-db`")
    if found < LEDGER_FORMAT:
        raise DatabaseUnavailable(
            f"the ledger has format {found}, and this release needs {LEDGER_FORMAT}; run the ledger's release on this "
            "host, or upgrade the whole fleet: `rollout.yml` stops all daemons and runs `fleet ctl upgrade-ledger`"
        )
    if found > LEDGER_FORMAT:
        raise DatabaseUnavailable(
            f"the ledger has format {found}, and this release knows only {LEDGER_FORMAT}; upgrade this host"
        )
