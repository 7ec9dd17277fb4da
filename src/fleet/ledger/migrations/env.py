"""Alembic's environment: runs the revisions on the `Database` that it is given."""

import pymysql
from alembic import context

from fleet.ledger.db.schema import metadata

with context.config.attributes["database"].engine.connect() as connection:
    if isinstance(driver := connection.connection.driver_connection, pymysql.Connection):
        # Altering a large table outlasts the read timeout, and the server would continue without us.
        connection.detach()  # so that this connection does not return to the pool
        driver._read_timeout = None  # type: ignore[attr-defined]  # noqa: SLF001
    context.configure(connection=connection, target_metadata=metadata, transaction_per_migration=True)
    with context.begin_transaction():
        context.run_migrations()
    connection.commit()
