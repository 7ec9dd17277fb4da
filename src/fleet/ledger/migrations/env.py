"""Alembic's environment: runs the revisions on the `Database` that it is given."""

from contextlib import nullcontext

from alembic import context
from sqlalchemy import event

from fleet.ledger.db.schema import metadata
from fleet.ledger.migrations.online import online_ddl

database = context.config.attributes["database"]
require_lock = context.config.attributes["require_lock"]
with database.migration_engine.connect() as connection, nullcontext() if database.is_sqlite else online_ddl(connection):
    event.listen(connection, "before_cursor_execute", lambda *_: require_lock())
    context.configure(connection=connection, target_metadata=metadata, transaction_per_migration=True)
    with context.begin_transaction():
        context.run_migrations()
    connection.commit()
