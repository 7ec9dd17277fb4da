"""The ledger knows where reconcilers run."""

from unittest.mock import Mock

from fleet.ledger.records.control_plane import reconcilers
from fleet.services.runtime import presence
from fleet.services.runtime.reconciler import Leadership
from tests.servers import wait_until
from tests.support.databases import time_travel


def test_reconciler_is_present_until_it_stops_or_falls_silent(db):
    host = "c" * 63
    with time_travel.ago(db, reconcilers.SILENT_SECONDS_MAX + 1):
        reconcilers.announce(db, "dead")

    with presence.announced(db, host, is_leader=lambda: False):
        wait_until(lambda: reconcilers.present(db) == [host], seconds=10, what="it is announced")

    wait_until(lambda: not reconcilers.present(db), seconds=10, what="it is withdrawn")


def test_leader_is_present_through_its_lease_alone(db, monkeypatch):
    monkeypatch.setattr(presence, "RETRY_SECONDS", 0.01)
    leadership = Leadership(db, "h1:4711:0a1b2c3d")
    leadership.acquire()
    is_leader = Mock(return_value=True)

    with presence.announced(db, "h1", is_leader):
        wait_until(lambda: is_leader.call_count > 1, seconds=10, what="a turn has passed")
        assert reconcilers.present(db) == ["h1"]
        leadership.resign()
        assert reconcilers.present(db) == []

        is_leader.return_value = False
        wait_until(lambda: reconcilers.present(db) == ["h1"], seconds=10, what="it is announced as a standby")


def test_standby_begins_no_transaction_for_a_held_lease(db):
    assert Leadership(db, "leader").acquire()
    watched = Mock(wraps=db, spec=db)

    assert Leadership(watched, "standby").acquire() is None
    watched.unit.assert_not_called()
