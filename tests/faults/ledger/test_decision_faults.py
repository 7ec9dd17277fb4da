"""A decision and its replay base are stored once, even if a COMMIT with a lost reply finishes late."""

from __future__ import annotations

import uuid
from collections.abc import Callable

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.history import decisions
from tests.servers import wait_until
from tests.support.databases.commit_proxy import Cut, Wire
from tests.support.databases.row_locks import lock_wait_seen
from tests.support.ledger import fleet_setup

Store = Callable[[Database, str], None]


def keep(db: Database, fresh_id: str) -> None:
    decisions.keep(db, fleet_setup.refused_decision(fresh_id))


def insert_base(db: Database, fresh_id: str) -> None:
    decisions.insert_base(db, fresh_id, None, b"body")


@pytest.mark.parametrize("when", ["before", "at once", "late"])
@pytest.mark.parametrize(("store", "table"), [(keep, "decisions"), (insert_base, "decision_bases")])
def test_cut_commit_stores_record_once(
    maria: Database,
    mariadb_ledger_url: str,
    store: Store,
    table: str,
    when: str,
) -> None:
    with Wire(mariadb_ledger_url) as wire:
        cut_off = Database(wire.url)
        if when == "late":
            # The COMMIT is still running when its outcome is queried, so the query must wait.
            wire.meanwhile = lambda: wait_until(lambda: lock_wait_seen(maria), seconds=30, what="the outcome is asked")
        made = [str(uuid.uuid4()) for _ in range(3)]
        for fresh_id in made:
            wire.arm(Cut.BEFORE if when == "before" else Cut.AFTER)
            store(cut_off, fresh_id)
            assert wire.cut.is_set()

            assert len(fleet_setup.rows(maria, f"SELECT id FROM {table} WHERE id = '{fresh_id}'")) == 1
        cut_off.close()
