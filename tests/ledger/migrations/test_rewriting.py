"""A revision's rewriting reaches each row once, in batches that outlast an interruption."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations import rewriting
from tests.support.ledger.fleet_setup import execute

KEYS = [(network, address) for network in "abc" for address in "123"]


@contextmanager
def in_revision(db: Database) -> Iterator[None]:
    with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
        yield


def rows(db: Database, statement: str) -> list[tuple]:
    with db.read() as conn:
        return [tuple(row) for row in conn.exec_driver_sql(statement)]


@pytest.fixture(autouse=True)
def addresses(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rewriting, "BATCH_ROWS", 2)
    for network, address in KEYS:
        execute(db, "INSERT INTO instance_addresses VALUES (:network, :address, '')", network=network, address=address)


def test_each_matching_row_is_rewritten_once(db: Database) -> None:
    with in_revision(db):
        rewriting.rewrite(
            "instance_addresses",
            lambda row: None if row["address"] == "2" else {"instance_uuid": row["instance_uuid"] + "x"},
            key=("network", "address"),
            columns=("instance_uuid",),
            where="network = 'a' OR network = 'c'",
        )

    changed = rows(db, "SELECT * FROM instance_addresses WHERE instance_uuid <> '' ORDER BY network, address")
    assert changed == [("a", "1", "x"), ("a", "3", "x"), ("c", "1", "x"), ("c", "3", "x")]


def test_documents_are_decoded_and_encoded(db: Database) -> None:
    execute(db, "INSERT INTO namespaces (name, created_at) VALUES ('a', 1)")
    execute(db, "INSERT INTO namespaces (name, created_at, ceilings) VALUES ('b', 1, '[1]')")

    with in_revision(db):
        rewriting.rewrite(
            "namespaces",
            lambda row: {"ceilings": {"cpus": 2} if row["ceilings"] is None else None},
            key=("name",),
            documents=("ceilings",),
        )

    assert rows(db, "SELECT ceilings FROM namespaces ORDER BY name") == [('{"cpus":2}',), (None,)]


def test_interruption_keeps_the_whole_batches_on_mariadb_and_nothing_on_sqlite(db: Database) -> None:
    def changes_of(row: rewriting.Row) -> rewriting.Row:
        if row["network"] == "b" and row["address"] == "1":
            raise InterruptedError
        return {"instance_uuid": "x"}

    with pytest.raises(InterruptedError), in_revision(db):
        rewriting.rewrite("instance_addresses", changes_of, key=("network", "address"))

    assert rows(db, "SELECT COUNT(*) FROM instance_addresses WHERE instance_uuid = 'x'") == [
        (0 if db.is_sqlite else 2,)
    ]
