"""Snapshot policies on a clock that the test sets. The window is 01:00-05:00 in UTC."""

from contextlib import AbstractContextManager
from typing import Any

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.records.snapshots import snapshot_policies, snapshot_schedules
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.operations.snapshots.snapshot_policy import PolicySweep
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.sites import Outage

DAY = 86_400
DAY_US = DAY * time_travel.SECOND_US


class Nights:
    def __init__(self, site: Outage) -> None:
        self.site = site
        self.first_midnight_us = (now_us(site.db) // DAY_US + 2) * DAY_US

    def at(self, day: int, time: str) -> AbstractContextManager[int]:
        hours, minutes = map(int, time.split(":"))
        seconds = day * DAY + hours * 3600 + minutes * 60
        return time_travel.still(self.site.db, self.first_midnight_us + seconds * time_travel.SECOND_US)

    def set_policy(self, scope: str = CLUSTER, **values: Any) -> None:
        values = {"every_seconds": DAY, "window": "01:00-05:00", **values}
        snapshot_policies.change(self.site.db, scope, values, by="")

    def start(self) -> list[str]:
        """Run the reconciler once, and return the instances whose snapshot is queued."""
        PolicySweep(self.site.db).advance()
        snapshot_schedule.start_due(self.site.context)
        queued = rows(self.site.db, "SELECT instance_uuid FROM operations WHERE finished_at IS NULL")
        return [row["instance_uuid"] for row in queued]

    def run(self, day: int, time: str = "01:00") -> list[str]:
        """Return the instances whose snapshot was tried, in their order."""
        tried = []
        with self.at(day, time):
            for _ in range(5):
                tried += self.start()
                self.site.work()
        return tried

    def overdue(self, day: int, time: str) -> list[str]:
        with self.at(day, time):
            PolicySweep(self.site.db).advance()
            return [late.uuid for late in snapshot_schedules.most_overdue(self.site.db, None, 10).items]
