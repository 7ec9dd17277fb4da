"""Runs revisions with Alembic's operations.

Alembic's own command cannot do that, because it needs the column `version_num`, which r0036 takes away.
"""

import logging
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.script import ScriptDirectory
from sqlalchemy import event

from fleet.ledger.db import ledger_format
from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata
from fleet.ledger.migrations.online import online_ddl

CREATE_FORMAT_TABLE = """
    CREATE TABLE IF NOT EXISTS alembic_version (
        version_num VARCHAR(32) NOT NULL, CONSTRAINT alembic_version_pkc PRIMARY KEY (version_num))
"""

_log = logging.getLogger(__name__)  # silent in a process that has not set up its log


def upgrade(db: Database, target: str, require_lock: Callable[[], None]) -> None:
    """Each revision commits together with its number, apart from its DDL on MariaDB."""
    scripts = ScriptDirectory(Path(__file__).parent)
    with db.migration_engine.connect() as conn, nullcontext() if db.is_sqlite else online_ddl(conn):
        event.listen(conn, "before_cursor_execute", lambda *_: require_lock())
        with conn.begin():
            present = ledger_format.read(conn)
            if present is None:
                conn.exec_driver_sql(CREATE_FORMAT_TABLE)
        newest_first = list(scripts.iterate_revisions(target, present or "base"))
        with Operations.context(MigrationContext.configure(conn, opts={"target_metadata": metadata})):
            for script in reversed(newest_first):
                _log.info("Running upgrade to %s", script.revision)
                with conn.begin():
                    script.module.upgrade()
                    ledger_format.store(conn, script.revision)
