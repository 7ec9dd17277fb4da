"""Every writer contends for the cluster row, so each transaction writes it last and then commits.

Checked on SQLite, where each statement of a batch is visible. MariaDB runs the same statements in the same order.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from sqlalchemy import event

from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.claims import claim_grants
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from tests.support.ledger import fleet_setup, move_setup
from tests.support.ledger.claim_setup import granted, until_past
from tests.support.ledger.fleet_setup import NAMESPACE, PLAIN, ask

HOT = re.compile(r"UPDATE cluster_capacity\b")


@pytest.fixture
def db(sqlite_ledger_url: str) -> Iterator[Database]:
    database = Database(sqlite_ledger_url)
    yield database
    database.close()


@contextmanager
def units_of(db: Database) -> Iterator[list[list[str]]]:
    """Collect each unit's statements in order, except those whose condition excludes the cluster row."""
    units: list[list[str]] = []

    def note(_conn: Any, cursor: Any, statement: str, *_more: Any) -> None:
        if statement.startswith("BEGIN"):
            units.append([])
        if cursor.rowcount or not HOT.search(statement):
            units[-1].append(statement)

    event.listen(db.engine, "after_cursor_execute", note)
    try:
        yield units
    finally:
        event.remove(db.engine, "after_cursor_execute", note)


def over_its_claim(db: Database) -> Callable[[], object]:
    node_id = fleet_setup.node(db, cpus=40)
    granted(db, NAMESPACE, 2, 10)
    return lambda: fleet_setup.admitted(db, ask(node_id, cpus=3))


def paid_by_the_cluster(db: Database) -> Callable[[], object]:
    node_id = fleet_setup.node(db, cpus=40)
    return lambda: fleet_setup.admitted(db, ask(node_id, cpus=3))


def released(db: Database) -> Callable[[], object]:
    instance = fleet_setup.admitted(db, ask(fleet_setup.node(db, cpus=40), cpus=3))
    return lambda: fleet_setup.delete(db, instance)


def released_to_an_overdrawn_claim(db: Database) -> Callable[[], object]:
    instance = str(over_its_claim(db)())
    return lambda: fleet_setup.delete(db, instance)


def moved_and_smaller(db: Database) -> Callable[[], object]:
    here, there = fleet_setup.node(db, cpus=40), fleet_setup.node(db, cpus=40)
    instance = fleet_setup.admitted(db, ask(here, cpus=3))
    fleet_setup.settle(db, instance)
    wanted = move_setup.to(db, there, instance, cpus=1)
    move_setup.begun(db, wanted)
    return lambda: move_setup.settled(db, wanted)


def claim_made(db: Database) -> Callable[[], object]:
    fleet_setup.admitted(db, ask(fleet_setup.node(db, cpus=40), cpus=3))
    return lambda: granted(db, NAMESPACE, 2, 10)


def claim_grown(db: Database) -> Callable[[], object]:
    fleet_setup.node(db, cpus=40)
    made = granted(db, NAMESPACE, 2, 10)
    return lambda: claim_grants.change(db, made.uuid, {"cpus": 5}, by=FLEET)


def claim_deleted(db: Database) -> Callable[[], object]:
    fleet_setup.node(db, cpus=40)
    made = granted(db, NAMESPACE, 2, 10)
    return lambda: claim_grants.delete(db, made.uuid, by=FLEET)


def ended_claim_deleted(db: Database) -> Callable[[], object]:
    fleet_setup.node(db, cpus=40)
    made = granted(db, NAMESPACE, 2, 10, seconds=1)
    until_past(db, made)
    return lambda: claim_grants.delete(db, made.uuid, by=FLEET)


def ended_claim_folded(db: Database) -> Callable[[], object]:
    fleet_setup.node(db, cpus=40)
    until_past(db, granted(db, NAMESPACE, 2, 10, seconds=1))
    lease = leases.acquire(db, "reconciler", "test", 60)
    assert lease is not None
    return lambda: reconcile(db, lease, PLAIN)


@pytest.mark.parametrize(
    "prepared",
    [
        over_its_claim,
        paid_by_the_cluster,
        released,
        released_to_an_overdrawn_claim,
        moved_and_smaller,
        claim_made,
        claim_grown,
        claim_deleted,
        ended_claim_deleted,
        ended_claim_folded,
    ],
    ids=lambda prepared: prepared.__name__,
)
def test_cluster_row_is_written_last(db: Database, prepared: Callable[[Database], Callable[[], object]]) -> None:
    act = prepared(db)
    with units_of(db) as units:
        act()

    touching = [unit for unit in units if any(HOT.search(statement) for statement in unit)]
    assert touching
    for unit in touching:
        first = next(at for at, statement in enumerate(unit) if HOT.search(statement))
        assert [statement for statement in unit[first:] if not HOT.search(statement)] == []
    assert not verify(db).differences
