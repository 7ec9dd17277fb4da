"""The status counts the guests of a large fleet only now and then."""

from dataclasses import replace

from fleet.services.fencing.recovery_forecast import PAUSE_SECONDS_MAX
from fleet.services.monitoring.status import guest_backups
from fleet.services.monitoring.status.guest_backups import GuestBackupsReader
from tests.support.ledger.network_setup import host, set_state
from tests.support.services.placement_setup import context, created


def test_counts_are_fresh_in_a_small_fleet_and_kept_in_a_large_one(db, monkeypatch):
    monkeypatch.setattr(guest_backups, "SMALL_FLEET_GUESTS", 1)
    ctx = context(db)
    host(ctx, "a", "lan")
    seconds = 0.0
    reader = GuestBackupsReader(replace(ctx, elapsed=lambda: seconds))

    counted = []
    for _ in range(3):
        set_state(ctx, created(ctx, disk_gb=1), "running")
        counted.append(reader.read().uncovered)
    assert counted == [1, 2, 2]

    seconds += PAUSE_SECONDS_MAX
    assert reader.read().summary == "0 of 3 saved on schedule, 3 uncovered"
