"""Secrets that all API processes share. They are rows of `config`, under names that no listing shows."""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

READ = Sql("SELECT value FROM config WHERE name = :name")
OFFER = Sql("INSERT {ignore} INTO config (name, value, updated_at) VALUES (:name, :value, {now})")
PREFIX = "secret."


def shared(db: Database, name: str, offered: str) -> str:
    """Return the stored secret. If there is none, the first process stores its `offered` one."""
    if READ.first(db, name=PREFIX + name) is None:
        db.unit(lambda conn: OFFER.run(conn, name=PREFIX + name, value=offered))
    return str(READ.one(db, name=PREFIX + name)["value"])
