"""A node that calls with another release gets no work, and is not taken for dead."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from fleet.api.routers.snapshot_transfers import node_scope
from fleet.ledger.checks import troubles
from fleet.ledger.nodes import releases
from fleet.model.errors import Conflict, OtherRelease, WorkerUnavailable
from fleet.release import RELEASE
from fleet.services.access import node_releases
from fleet.services.access.caller import Caller
from fleet.services.conditions import of_recovery, of_releases
from fleet.services.inventory import nodes
from fleet.services.tasks import evacuate
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.fencing_site import FencingRig

pytestmark = pytest.mark.system


class Site(FencingRig):
    def caller(self, name):
        node_id = nodes.get(self.db, name).node_id
        return Caller(namespace="", node=name, node_id=node_id, node_release=releases.of_node(self.db, node_id))

    def call(self, name, release, call_name="nodes.report"):
        node_releases.admit_call(self.db, self.caller(name), call_name, release)

    def refuse(self, name, release="", call_name="nodes.report"):
        with pytest.raises(OtherRelease, match=f"rollout.yml --limit {name}`"):
            self.call(name, release, call_name)

    def stop_calling(self):
        execute(self.db, "UPDATE nodes SET refused_at = refused_at - 301000000, heard_at = heard_at - 301000000")

    def conditions(self):
        return [*of_releases.probe(self.db).find(), *of_recovery.probe(self.context).find()]


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(Site(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site


@pytest.mark.parametrize(
    ("named", "shown"),
    [
        ("", "0.5.0 or earlier"),
        ("`x`\n", "0.5.0 or earlier"),
        ("0.6.0+r0001", "0.6.0+r0001"),
        ("9.0+r9999", "9.0+r9999"),
    ],
)
def test_refused_node_takes_no_guest_despite_its_fresh_sample(site, named, shown):
    site.refuse("n2", named)

    node = nodes.get(site.db, "n2")
    assert (node.state, releases.of_node(site.db, node.node_id)) == ("missing", shown)
    assert {site.create(f"new{number}").node for number in range(4)} <= {"n3", "n4"}


def test_node_is_fenced_only_when_it_stops_calling(site):
    site.refuse("n1")
    site.turn()

    (condition,) = site.conditions()
    assert (condition.id, condition.severity) == ("node_outdated:n1", "warning")
    assert "`ansible-playbook -i INVENTORY rollout.yml --limit n1`" in condition.next_step
    assert (site.agent.calls, troubles.broken_nodes(site.db, 10).total) == ([], 0)
    with pytest.raises(Conflict, match="with another release"):
        evacuate.preview(site.context, "n1")

    site.stop_calling()
    assert troubles.broken_nodes(site.db, 10).total == 1
    site.turn()
    assert (site.switched(), site.conditions()) == (["off n1"], [])


def test_refused_announcement_of_a_stop_still_counts(site):
    site.refuse("n1", call_name="nodes.announce_stop")
    site.stop_calling()
    site.turn()
    assert (site.switched(), site.refusals()) == ([], ["clean_stop"])

    site.refuse("n1", call_name="ping")
    site.stop_calling()
    site.turn()
    assert site.switched() == ["off n1"]


def test_evacuation_ends_if_the_node_calls_before_a_guest_has_moved(site):
    task = site.evacuate("n1")
    site.refuse("n1")

    assert "has returned" in site.run(task).reason
    assert site.homes(site.guest) == ["n1"]


def test_condition_is_critical_once_a_guest_has_restarted_elsewhere(site):
    assert site.run(site.evacuate("n1")).state == "done"

    site.refuse("n1")

    (condition,) = site.conditions()
    assert (condition.id, condition.severity) == ("node_outdated:n1", "critical")


def test_refused_node_gets_no_question_but_a_ping_and_no_transfer(site):
    ask = Mock(return_value={})
    node_id = nodes.get(site.db, "n2").node_id
    site.refuse("n2")

    for question in ({"unblock": []}, {"end_guests": []}, {"attach": {}}, {"adopt": {}}):
        with pytest.raises(WorkerUnavailable, match="upgrade the node"):
            node_releases.ask_own(site.db, ask, node_id, question)
    with pytest.raises(WorkerUnavailable, match="upgrade the node"):
        site.context.ask(node_id, {"unblock": []})
    with pytest.raises(OtherRelease):
        node_scope(site.context, site.caller("n2"))
    ask.assert_not_called()
    assert node_releases.ask_own(site.db, ask, node_id, {"ping": True}) == {}

    site.call("n2", RELEASE, "ping")
    assert node_releases.ask_own(site.db, ask, node_id, {"unblock": []}) == {}


def test_node_stays_refused_while_one_of_its_daemons_is_old(site):
    site.call("n2", RELEASE, "ping")
    site.refuse("n2")

    site.refuse("n2", RELEASE, "samples.publish")

    site.stop_calling()
    site.call("n2", RELEASE, "samples.publish")
    assert site.caller("n2").node_release == RELEASE


def test_refusal_and_upgrade_work_on_each_database(db_url, tmp_path, redis_url):
    with closing(Site(tmp_path, db_url, redis_url)) as site:
        site.refuse("n1")
        assert [condition.id for condition in site.conditions()] == ["node_outdated:n1"]

        site.call("n1", RELEASE, "ping")
        assert (site.conditions(), nodes.get(site.db, "n1").daemon_release) == ([], RELEASE)


def test_usual_call_costs_no_statement():
    caller = Caller(namespace="", node="n1", node_id=1, node_release=RELEASE)
    db = Mock(spec=[])  # any use raises

    node_releases.admit_call(db, caller, "operation.begin", RELEASE)
