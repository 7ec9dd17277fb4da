"""A planned change of Galera's writer. It runs on the old writer, where it waits for commits instead of losing."""

from contextlib import closing, suppress
from typing import NamedTuple

import pymysql
from sqlalchemy import URL

from fleet.ledger.db import migrate, sessions, writer
from fleet.ledger.db.database import Database
from fleet.ledger.db.database_servers import WRITABLE, address_of, driver_options
from fleet.ledger.db.driver_errors import in_words
from fleet.ledger.db.statements import Sql
from fleet.model.errors import DatabaseUnavailable, FleetError

NODE_NAME = Sql("SELECT @@wsrep_node_name")


class Handover(NamedTuple):
    """The writer's address in `DATABASE_URL`."""

    before: str
    after: str


class _Location(NamedTuple):
    url: URL
    node_name: str
    term: writer.Term


def hand_over(db: Database, from_host: str | None = None) -> Handover:
    """Make the first other member that is in sync the writer. With `from_host`, only if that host is the writer."""
    if not db.is_galera():
        raise FleetError("the database is not a Galera cluster, so it has no writer to hand over")
    if len(db.urls) == 1:
        raise FleetError("DATABASE_URL has one address, and the writer follows it; point it at another member instead")
    old = _locate(db)
    before = address_of(old.url)
    if from_host not in {None, before, old.url.host, old.node_name}:
        return Handover(before, before)
    # The lock of a migration or a backup would stay behind on the old writer.
    with migrate.migration_lock(db), db.read() as conn:
        successor = _successor(db, old.term)
        try:
            current = writer.read(conn.connection)
            if current.term.member == old.term.member:
                writer.appoint(conn.connection, successor, after=current)
        except pymysql.Error as error:
            conn.invalidate()
            raise DatabaseUnavailable(f"the handover was interrupted ({in_words(error)}); try again") from error
    db.close()
    new = _locate(db)
    if new.term.member == old.term.member:
        raise FleetError(f"{before} is still the writer; check that the DATABASE_URL of each daemon lists all members")
    return Handover(before, address_of(new.url))


def _locate(db: Database) -> _Location:
    return db.unit(lambda conn: _Location(db.urls[conn.info["server"]], NODE_NAME.scalar(conn), conn.info[writer.TERM]))


def _successor(db: Database, term: writer.Term) -> writer.Member:
    for url in db.urls:
        _, options = db.engine.dialect.create_connect_args(url)
        with suppress(pymysql.Error), closing(pymysql.connect(**{**options, **driver_options(url)})) as connection:
            server = sessions.set_up(connection)
            if server.is_galera and server.read_only in WRITABLE:
                writer.read(connection)  # fails on a member that is stalled or expelled, which may still say Synced
                member = writer.member_of(connection)
                if member.is_synced and member.uuid != term.member:
                    return member
    raise FleetError("no other member of DATABASE_URL is in sync and accepts writes, so the writer stays")
