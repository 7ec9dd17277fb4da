"""A duplicate of a running request waits at most one second, then gets a retryable error."""

from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.errors import RequestInProgress
from tests.support.databases import time_travel
from tests.support.databases.row_locks import open_transaction

KEYED = Keyed(namespace="ns", key="k", digest="d", status=201)


def test_duplicate_waits_at_most_one_second_and_is_not_retried(maria: Database) -> None:
    attempts: list[int] = []

    def second(conn: Connection) -> None:
        attempts.append(len(attempts))
        # With the session's lock timeout, the read timeout would fire first.
        conn.exec_driver_sql("SET innodb_lock_wait_timeout = 600")
        idempotency.keep(conn, KEYED, {"n": 2})

    with open_transaction(maria) as first:
        idempotency.keep(first, KEYED, {"n": 1})
        with pytest.raises(RequestInProgress):
            maria.unit(second)
    maria.close()

    assert attempts == [0]
    found = idempotency.find(maria, "ns", "k")
    assert found is not None
    assert found.answer == {"n": 1}


def test_key_is_reusable_only_after_one_day(db: Database) -> None:
    with time_travel.ago(db, idempotency.KEPT_SECONDS - 60):
        db.unit(lambda conn: idempotency.keep(conn, KEYED, {"n": 1}))
    with pytest.raises(IntegrityError):
        db.unit(lambda conn: idempotency.keep(conn, KEYED, {"n": 2}))
    old = replace(KEYED, key="old")
    with time_travel.ago(db, idempotency.KEPT_SECONDS + 1):
        db.unit(lambda conn: idempotency.keep(conn, old, {"n": 1}))

    db.unit(lambda conn: idempotency.keep(conn, old, {"n": 3}))

    found = idempotency.find(db, "ns", "old")
    assert found is not None
    assert found.answer == {"n": 3}
