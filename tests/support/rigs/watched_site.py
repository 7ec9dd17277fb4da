"""A fleet whose conditions are found and tracked as by the leading reconciler, on a clock that a test advances."""

import json
from contextlib import closing
from dataclasses import replace

import pytest

from fleet.agent.node.questions import answer_question
from fleet.ledger.db.statements import NOW
from fleet.ledger.records.control_plane import conditions
from fleet.model.conditions.condition import Severity
from fleet.model.conditions.notification import NotifyTarget
from fleet.queue import connection
from fleet.services.conditions import catalogue
from fleet.services.conditions.probes import Prober
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.monitoring import guest_troubles, overview, rule_check
from fleet.services.notifications.tracker import Tracker
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.fencing_site import FencingRig

MAIL = NotifyTarget(name="mailto-1", least=Severity.WARNING, url="mailto://localhost")


class WatchedSite(FencingRig):
    seconds_ahead = 0

    def make_well(self):
        """n1 returns, and all workers answer."""
        self.revive(storage="nfs")
        self.context = replace(
            self.context, ask=lambda _node, asked: json.loads(json.dumps(answer_question(self.drivers, "", asked)))
        )

    def watch(self):
        """Probe, and let ten minutes pass for the tracker. Return the open conditions."""
        overview.store_sums(self.db, self.lease)
        guest_troubles.store(self.db, self.lease)
        rule_check.store_count(self.db, self.lease, self.context.configuration())
        Forecaster(self.context, self.devices).store(self.lease)
        prober = Prober(catalogue.probes(self.context, self.devices))
        prober.run_due(self.lease)
        assert not prober.findings(self.lease).uncertain
        tracker = Tracker(db=self.db, prober=prober, targets=[MAIL])
        for _ in range(3):
            self.seconds_ahead += 300
            tracker.turn(self.lease, NOW.scalar(self.db) + self.seconds_ahead * 1_000_000)
        return conditions.present(self.db)

    def messages(self):
        return [row["body"] for row in rows(self.db, "SELECT body FROM notifications ORDER BY id")]


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url, monkeypatch):
    """n1 is dead, and has the guest i0."""
    for limit in ("CONNECT_SECONDS", "PRODUCER_SECONDS"):  # one slow answer would be a lost Redis for a whole `watch`
        monkeypatch.setattr(connection, limit, 30)
    with closing(WatchedSite(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site
