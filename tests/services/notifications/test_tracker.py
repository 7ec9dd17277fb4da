"""The messages that a dead host causes, from a real fencing and evacuation in the ledger."""

from contextlib import closing
from functools import cached_property

import pytest

from fleet.ledger.db.statements import NOW
from fleet.ledger.nodes import fencings
from fleet.ledger.records.control_plane import conditions, outbox
from fleet.ledger.records.control_plane.leases import LeaseLost
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.model.conditions.notification import NotifyTarget
from fleet.model.errors import DatabaseUnavailable, NotFound
from fleet.services.conditions import listing, of_nodes
from fleet.services.conditions.probes import Probe, Prober
from fleet.services.monitoring import attention, guest_troubles, overview
from fleet.services.notifications.tracker import Tracker
from fleet.services.tasks import steps
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.sites import OTHERS

pytestmark = pytest.mark.system

MAIL = NotifyTarget(name="mailto-1", least=Severity.WARNING, url="mailto://user:secret@localhost")


class Site(FencingRig):
    seconds_ahead = 0
    targets = (MAIL,)
    probes = ()

    @cached_property
    def began_at_us(self):
        """The tracker's clock leaves out the real time that a test takes."""
        return NOW.scalar(self.db)

    def track(self, seconds):
        """Run the tracker's turns. Each has a new tracker, as after a change of the leader."""
        for _ in range(seconds // 5):
            overview.store_sums(self.db, self.lease)
            guest_troubles.store(self.db, self.lease)
            self.seconds_ahead += 5
            prober = Prober(self.probes)
            prober.run_due(self.lease)
            tracker = Tracker(db=self.db, prober=prober, targets=self.targets, auto_evacuates=self.auto_evacuates)
            tracker.turn(self.lease, self.began_at_us + self.seconds_ahead * 1_000_000)

    def auto_evacuates(self):
        return self.context.configuration().auto_evacuate

    def messages(self):
        return rows(self.db, "SELECT * FROM notifications ORDER BY id")

    def evacuation(self):
        (fencing,) = fencings.listing(self.db, 10)
        return steps.get(self.context, fencing.task_id)


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(Site(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site


def test_dead_host_with_40_guests_is_an_alarm_and_a_result(site):
    site.dead -= {"n1"}
    site.publish("n1", storage="nfs")
    site.schedule("cordoned", *OTHERS)
    for number in range(1, 40):
        site.carry_out(site.create(f"i{number}", cpus=1, memory_mb=64, disk_gb=0).operation_id)
    site.schedule("enabled", *OTHERS)
    site.silence("n1")

    site.track(40)
    site.turn()
    site.track(200)
    site.run(site.evacuation(), rounds=60)
    site.track(600)

    alarm, result = site.messages()
    assert alarm["subject"] == "[fleet] critical: Node n1 is missing. fleet will try to restart its guests. (+1 more)"
    assert alarm["body"].startswith("AUTO_EVACUATE is on, so fleet will try to fence n1")
    assert "40 instances on n1 may be down." in alarm["body"]
    assert "`fleet node evacuate n1 --dry-run`" in alarm["body"]
    assert result["subject"] == "[fleet] recovered: n1 was fenced, and its 40 instances moved to other nodes"
    assert "No longer true:\n\n- 40 instances on n1 may be down." in result["body"]
    assert "secret" not in str(site.messages())


def turn_recovery_off(site):
    site.configure(AUTO_EVACUATE="false")


def cordon(site):
    site.schedule("cordoned", "n1")


def lose_the_fence_device(site):
    site.devices = {}
    site.turn()


@pytest.mark.parametrize("obstruct", [turn_recovery_off, cordon, lose_the_fence_device])
def test_alarm_promises_no_recovery_that_will_not_come(site, obstruct):
    obstruct(site)

    site.track(40)

    (alarm,) = site.messages()
    assert alarm["subject"] == "[fleet] critical: Node n1 is missing. (+1 more)"
    assert "will try" not in alarm["body"]


def test_alarm_during_the_evacuation_announces_its_result(site):
    site.track(10)
    site.turn()
    site.track(40)

    (alarm,) = site.messages()
    assert alarm["subject"] == "[fleet] critical: Node n1 is missing. fleet is moving its instances. (+1 more)"
    assert "Next: Wait for the evacuation." in alarm["body"]
    assert "node evacuate" not in alarm["body"]


def test_recovery_within_30_seconds_is_one_message(site):
    site.track(10)
    site.turn()
    site.run(site.evacuation())
    site.track(600)

    (message,) = site.messages()
    assert message["subject"] == (
        "[fleet] critical: n1 was fenced, and its 1 instance moved to another node. Node n1 is missing."
    )
    assert "CRITICAL: Node n1 is missing." in message["body"]
    assert "may be down" not in message["body"]


def test_all_clear_says_that_the_host_is_still_cordoned(site):
    site.turn()
    site.run(site.evacuation())
    site.track(10)

    site.revive(storage="nfs")
    site.probes = [of_nodes.cordon_probe(site.context)]
    site.track(40)

    _result, all_clear = site.messages()
    assert all_clear["subject"] == "[fleet] resolved: Node n1 is back, but still cordoned."
    assert "If the host is sound, run `fleet node uncordon n1`." in all_clear["body"]


def test_result_waits_for_probes_that_began_after_the_evacuation(site):
    stale = Condition(kind=ConditionKind.CANNOT_LOSE_HOST, severity=Severity.WARNING, sentence="Old.", next_step="No.")
    found = [stale]
    now_us = NOW.scalar(site.db)
    prober = Prober([Probe({stale.kind}, found.copy, seconds=3600)], lambda: now_us / 1_000_000)
    tracker = Tracker(db=site.db, prober=prober, targets=[MAIL])
    prober.run_due(site.lease)
    site.turn()
    now_us = site.run(site.evacuation()).finished_at + 1_000_000
    found.clear()
    overview.store_sums(site.db, site.lease)

    tracker.turn(site.lease, now_us)
    assert site.messages() == []
    prober.run_due(site.lease)
    tracker.turn(site.lease, now_us)

    (message,) = site.messages()
    assert "n1 was fenced" in message["subject"]
    assert stale.sentence not in message["body"]


def test_condition_from_before_an_outage_waits_for_its_probe(site):
    offline = Condition(kind=ConditionKind.POOL_OFFLINE, severity=Severity.CRITICAL, sentence="Off.", next_step="Look.")
    probe = Probe({offline.kind}, lambda: [offline])

    def is_told_after_turn(prober, seconds):
        Tracker(db=site.db, prober=prober, targets=[MAIL]).turn(site.lease, NOW.scalar(site.db) + seconds * 1_000_000)
        return any(offline.sentence in message["body"] for message in site.messages())

    earlier = Prober([probe])
    earlier.run_due(site.lease)
    assert not is_told_after_turn(earlier, 0)

    later = Prober([probe])
    assert not is_told_after_turn(later, 300)
    later.run_due(site.lease)
    assert is_told_after_turn(later, 305)


def test_message_that_could_not_be_stored_is_still_due(site, monkeypatch):
    def fail(*_arguments):
        raise DatabaseUnavailable("lost")

    site.track(10)
    with monkeypatch.context() as patch:
        patch.setattr(outbox, "add", fail)
        with pytest.raises(DatabaseUnavailable):
            site.track(60)
    site.track(5)

    assert len(site.messages()) == 1


def test_former_leader_writes_nothing(site):
    former = site.lease
    site.elect()

    with pytest.raises(LeaseLost):
        Tracker(db=site.db, prober=Prober([]), targets=[MAIL]).turn(former, NOW.scalar(site.db))
    assert conditions.histories(site.db) == {}


def test_first_target_learns_of_what_is_present(site):
    site.targets = ()
    site.track(60)
    site.targets = (MAIL,)
    site.track(5)

    assert [message["target"] for message in site.messages()] == ["mailto-1"]


def test_muted_condition_stays_listed_and_silent(site):
    for condition_id in ("node_missing:n1", "guests_unreachable:n1"):
        listing.mute(site.db, condition_id, 3600, "admin")
    with pytest.raises(NotFound, match="fleet status"):
        listing.mute(site.db, "node_missing:n2", 3600, "admin")
    site.track(60)

    listed = listing.current(site.db, attention.read(site.db, None), is_admin=True)
    assert [condition.id for condition in listed if condition.muted_until] == [
        "node_missing:n1",
        "guests_unreachable:n1",
    ]
    assert site.messages() == []

    assert listing.mute(site.db, "node_missing:n1", 0, "admin") is None
    site.track(5)
    assert [message["subject"] for message in site.messages()] == [
        "[fleet] critical: Node n1 is missing. fleet will try to restart its guests."
    ]
