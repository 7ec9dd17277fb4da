"""The ledger knows where reconcilers run."""

from fleet.ledger.records import reconcilers
from fleet.services.runtime import presence
from tests.servers import wait_until
from tests.support import time_travel


def test_reconciler_is_present_until_it_stops_or_falls_silent(db):
    host = "c" * 63
    with time_travel.ago(db, reconcilers.SILENT_SECONDS_MAX + 1):
        reconcilers.announce(db, "dead")

    with presence.announced(db, host):
        wait_until(lambda: reconcilers.present(db) == [host], seconds=10, what="it is announced")

    wait_until(lambda: not reconcilers.present(db), seconds=10, what="it is withdrawn")
