"""All daemons stop during a drain and a snapshot. The control hosts return before the nodes."""

from contextlib import closing

import pytest

from fleet.ledger.db.statements import NOW
from fleet.ledger.nodes import fencings, samples
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import conditions, leases, pauses, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.access.actor import FLEET
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.model.conditions.notification import NotifyTarget
from fleet.model.fencing.recovery_pace import SHORT_SILENCE_SECONDS, SILENCE_METRIC
from fleet.model.tasks.task import MoveState
from fleet.services.conditions.probes import Probe, Prober
from fleet.services.monitoring import overview
from fleet.services.notifications.tracker import Tracker
from fleet.services.operations.engine import held_operation
from fleet.services.operations.snapshots.snapshot import take_snapshot
from fleet.services.runtime.reconciler import Leadership, Reconciler
from fleet.services.tasks import steps
from tests.servers import HOST
from tests.support.databases import time_travel
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.api_load import Api, wait_for, wait_until_all_is_done
from tests.support.rigs.fencing_site import FencingRig

pytestmark = pytest.mark.system

DAY_SECONDS = 86_400
MAIL = NotifyTarget(name="mailto-1", least=Severity.WARNING, url="mailto://user:secret@localhost")
# The last look of the old leader finds it, because the other daemons stop at the same time.
PASSING = Condition(kind=ConditionKind.REDIS_SERVER_LOST, severity=Severity.CRITICAL, sentence="A.", next_step="B.")


class Site(FencingRig):
    def stop_all(self, seconds_ago, *, is_clean=True):
        with time_travel.ago(self.db, seconds_ago):
            self.configure(AUTO_EVACUATE="true", RECOVERY_PACE="fast", SCHEDULER_CACHE_TIMEOUT="0")
            self.elect()
            self.sample_all()
            self.fill(2)
            self.task = self.step(self.drain(parallel=1))
            (move,) = self.task.having(MoveState.MOVING)
            self.migration = move.operation_id
            other = self.create("other", placement={"node": "n4"})
            self.carry_out(other.operation_id)
            self.snapshot = take_snapshot(self.context, other.uuid, None, "s", by=FLEET).operation_id
            assert operations.lease(self.db, self.migration, "stopped", 30)
            overview.store_sums(self.db, self.lease)
            self.track(PASSING)
            if is_clean:
                leases.drop(self.db, self.lease)
        execute(self.db, "UPDATE leases SET expires_at = {least}(expires_at, 1)")

    def sample_all(self):
        self.publish(storage="nfs", **{SILENCE_METRIC: SHORT_SILENCE_SECONDS})

    def start_reconciler(self):
        pauses.end(self.db)
        self.reconciler = Reconciler(
            self.db,
            self.wake_ups,
            self.context.configuration,
            Leadership(self.db, "new"),
            steady_seconds=lambda _lease: 30,
            awaits_nodes=True,
        )
        assert self.reconciler.turn()
        self.lease = self.reconciler.leadership.lease

    def track(self, *found, seconds_ahead=0):
        prober = Prober([Probe({PASSING.kind}, lambda: found)])
        prober.run_due(self.lease)
        tracker = Tracker(db=self.db, prober=prober, targets=[MAIL])
        tracker.turn(self.lease, NOW.scalar(self.db) + seconds_ahead * 1_000_000)

    def missing(self):
        return [row["name"] for row in rows(self.db, "SELECT name FROM nodes WHERE state = 'missing' ORDER BY name")]


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(Site(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        yield site


@pytest.mark.parametrize("seconds", [90, DAY_SECONDS])
def test_pause_counts_against_nothing(site, seconds):
    site.stop_all(seconds)
    assert site.as_node("n4").call(held_operation.interruption, site.snapshot) is None

    site.start_reconciler()
    site.track(PASSING)
    site.track(seconds_ahead=35)
    assert (site.missing(), site.count("notifications"), site.reconciler.awaits_nodes) == ([], 0, True)

    site.sample_all()
    assert (site.reconciler.mark_missing(), site.reconciler.awaits_nodes) == ([], False)
    site.step(site.task)  # sf-resources is back before the worker
    assert site.carry_out(site.snapshot) == "done"
    assert site.run(site.task).state == "done"
    assert site.count("operations WHERE state IN ('failed', 'cancelled')") == 0


def test_waiting_create_keeps_its_time(db_url, tmp_path, redis_url):
    with closing(Site(tmp_path, db_url, redis_url, node_count=4)) as site:
        with time_travel.ago(site.db, DAY_SECONDS):
            site.elect()
            site.sample_all()
            site.fill(1, disk_gb=600)
            waiting = site.accept("waits", disk_gb=600, wait_for_capacity_seconds=600, placement={"node": "n1"})
            overview.store_sums(site.db, site.lease)
            leases.drop(site.db, site.lease)

        pauses.end(site.db)

        instance = site.instance(waiting.uuid)
        assert instance.state == "pending"
        assert instance.wait_deadline_at_us - NOW.scalar(site.db) > 600 * 1_000_000
        assert pauses.awaits_nodes(site.db)


def test_crash_is_no_pause(site):
    site.stop_all(DAY_SECONDS, is_clean=False)

    site.start_reconciler()
    site.track(PASSING)

    assert (site.missing(), site.count("notifications")) == (["n1", "n2", "n3", "n4"], 1)
    assert (site.operation(site.snapshot).state, site.step(site.task).state) == ("failed", "failed")


def test_node_that_does_not_return_becomes_missing(site):
    site.stop_all(90)
    site.start_reconciler()
    site.publish("n1", "n2", "n3", storage="nfs")
    assert site.reconciler.mark_missing() == []

    execute(site.db, f"UPDATE summaries SET updated_at = updated_at - {pauses.RETURN_SECONDS}000000")

    assert site.reconciler.mark_missing() == ["n4"]


def test_second_reconciler_postpones_nothing_again(site):
    site.stop_all(90)
    pauses.end(site.db)
    deadline = site.operation(site.snapshot).deadline_at

    pauses.end(site.db)

    assert site.operation(site.snapshot).deadline_at == deadline


def test_real_reconciler_waits_for_the_nodes(site):
    site.stop_all(DAY_SECONDS)
    agent = StandInAgent(site.folder, "n1", "n2", "n3", "n4")
    began_at_us = NOW.scalar(site.db)
    with closing(Api(site)) as api:
        site.start(
            "reconciler", more={"FLEET_FENCE_FILE": str(agent.file), "FLEET_API_URL": f"http://{HOST}:{api.port}"}
        )
        # By then, it has looked for missing nodes and at the tasks several times.
        wait_for(site, lambda: PASSING.id not in conditions.present(site.db), what="the conditions are tracked")
        assert summaries.get(site.db, Subject.NODES).updated_at_us > began_at_us
        critical = [case.id for case in conditions.present(site.db).values() if case.severity is Severity.CRITICAL]
        assert (site.missing(), critical) == ([], [])

        site.publish(storage="nfs")
        site.start_worker()
        wait_for(site, lambda: steps.get(site.context, site.task.id).state != "running", what="the drain ends")
        wait_until_all_is_done(site)

    assert steps.get(site.context, site.task.id).state == "done"
    assert site.count("operations WHERE state <> 'done'") == 0
    assert (fencings.listing(site.db, 1), samples.mark_missing(site.db, 120)) == ([], [])
