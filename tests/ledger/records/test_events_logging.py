"""Each audit event is logged once with its exact message, after commit and never after rollback."""

from __future__ import annotations

import io
import json
from typing import Any, NoReturn

import pytest
from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.telemetry import configure_logging
from tests.support.databases.error_injection import Injector, error, lost
from tests.support.databases.row_locks import open_transaction
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask

OVER_CLAIM = "placement admitted over namespace capacity claim"


def lines(log: io.StringIO) -> list[dict[str, Any]]:
    return [
        line for line in map(json.loads, log.getvalue().splitlines()) if line["logger"] == "fleet.ledger.records.events"
    ]


def happened(conn: Connection) -> str:
    events.record(
        conn, "node", "n", "something happened", {"figure": 1, "why": {"a": [2]}}, "warning", by="system/admin"
    )
    return "it happened"


def commit_step(maria: Database, injector: Injector) -> int:
    """Which step of the unit is its COMMIT, on a connection that is open already."""
    maria.unit(happened)
    return injector.commit_step(lambda: maria.unit(happened))


def test_line_has_message_level_and_payload(db: Database, log: io.StringIO) -> None:
    db.unit(happened)

    (line,) = lines(log)
    assert (line.pop("event"), line.pop("level")) == ("something happened", "warning")
    assert line.pop("timestamp")
    assert line == {
        "logger": "fleet.ledger.records.events",
        "object_type": "node",
        "object_id": "n",
        "figure": 1,
        "why": {"a": [2]},
        "by": "system/admin",
    }


def test_payload_keys_that_clash_with_log_fields_get_prefix(db: Database, log: io.StringIO) -> None:
    payload = {"event": 1, "level": 2, "message": "m", "exc_info": 3, "token": "secret", "object_id": "other"}
    db.unit(lambda conn: events.record(conn, "node", "n", "odd", payload, by=FLEET))

    (line,) = lines(log)
    assert (line["event"], line["level"], line["object_id"], line["message"]) == ("odd", "info", "n", "m")
    assert (line["payload_event"], line["payload_level"], line["payload_exc_info"]) == (1, 2, 3)
    assert (line["payload_object_id"], line["token"]) == ("other", "(hidden)")


def test_batch_events_are_logged_in_order(db: Database, log: io.StringIO) -> None:
    def work(conn: Connection) -> None:
        batch = Batch(conn)
        events.record(batch, "instance", "i", "first", {}, by=FLEET)
        batch.send()
        events.record(conn, "instance", "i", "second", {}, by=FLEET)

    db.unit(work)

    assert [line["event"] for line in lines(log)] == ["first", "second"]


def test_rolled_back_event_is_not_logged(db: Database, log: io.StringIO) -> None:
    def work(conn: Connection) -> NoReturn:
        happened(conn)
        raise LookupError

    with pytest.raises(LookupError):
        db.unit(work)
    db.unit(lambda conn: events.record(conn, "node", "n", "something else", {}, by=FLEET))

    assert [line["event"] for line in lines(log)] == ["something else"]


def test_event_is_not_logged_before_commit(db: Database, log: io.StringIO) -> None:
    def work(conn: Connection) -> int:
        happened(conn)
        return len(lines(log))

    assert db.unit(work) == 0
    assert len(lines(log)) == 1


@pytest.mark.parametrize("fault", [error(1213), error(1205), lost(after=False)])
@pytest.mark.parametrize("at_commit", [False, True])
def test_retried_unit_is_logged_once(
    maria: Database,
    log: io.StringIO,
    injector: Injector,
    fault: Any,
    at_commit: bool,
) -> None:
    step = commit_step(maria, injector)
    log.truncate(0)
    log.seek(0)
    with injector.at(step if at_commit else step - 1, fault):
        maria.unit(happened)

    assert injector.struck
    assert len(lines(log)) == 1


def test_commit_with_lost_response_is_logged_once_confirmed(
    maria: Database,
    log: io.StringIO,
    injector: Injector,
) -> None:
    step = commit_step(maria, injector)
    log.truncate(0)
    log.seek(0)
    with injector.at(step, lost(after=True)):
        assert maria.unit(happened, on_lost=lambda: "it stands") == "it stands"

    assert injector.struck
    assert len(lines(log)) == 1


def test_lost_statement_is_not_logged_if_another_writer_did_it(
    maria: Database,
    log: io.StringIO,
    injector: Injector,
) -> None:
    step = commit_step(maria, injector)
    log.truncate(0)
    log.seek(0)
    with injector.at(step - 1, lost(after=True)):
        assert maria.unit(happened, on_lost=lambda: "another's") == "another's"

    assert lines(log) == []


def test_log_write_failure_rolls_nothing_back(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_any: object, **_more: object) -> NoReturn:
        raise OSError("the disk is full")

    monkeypatch.setattr(events, "log_only", broken)
    db.unit(happened)

    assert len(events.listing(db, "node", "n")) == 1


def test_events_below_log_level_are_stored_but_not_logged(db: Database, log: io.StringIO) -> None:
    configure_logging("error", "json", stream=log)
    db.unit(happened)
    db.unit(lambda conn: events.record(conn, "node", "n", "worse", {}, "error", by=FLEET))

    assert [line["event"] for line in lines(log)] == ["worse"]
    assert len(events.listing(db, "node", "n")) == 2


def test_process_without_log_prints_nothing(db: Database, capsys: pytest.CaptureFixture[str]) -> None:
    db.unit(happened)

    assert capsys.readouterr() == ("", "")


def test_event_written_outside_unit_is_not_logged_by_next_unit(db: Database, log: io.StringIO) -> None:
    db.unit(happened)
    with open_transaction(db) as conn:
        happened(conn)
    db.unit(lambda conn: events.record(conn, "node", "n", "the next", {}, by=FLEET))

    assert [line["event"] for line in lines(log)] == ["something happened", "the next"]


def test_overdrawn_claims_are_found_in_log_by_their_message(db: Database, log: io.StringIO) -> None:
    node_id = fleet_setup.node(db, cpus=16)
    fleet_setup.claim(db, limit=(2, 1024, 10))
    wanted = ask(node_id, cpus=4)
    fleet_setup.admitted(db, wanted)

    found = [line for line in lines(log) if line["event"] == OVER_CLAIM]
    assert {(line["object_type"], line["object_id"]) for line in found} == {
        ("instance", wanted.instance_uuid),
        ("namespace", fleet_setup.NAMESPACE),
    }
    assert all(line["level"] == "warning" and line["claim_dimensions"] for line in found)
