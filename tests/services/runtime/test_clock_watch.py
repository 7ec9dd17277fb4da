"""Reconcilers and an API after a writer whose clock was ahead."""

from unittest.mock import Mock

import fakeredis
import pytest

from fleet.ledger.checks import future_times, reconcile_history
from fleet.ledger.nodes import node_registry
from fleet.queue.jobs import WakeUps
from fleet.services.runtime.clock_watch import ClockWatch
from fleet.services.runtime.reconciler import LEASE_SECONDS, Leadership, Reconciler
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup
from tests.support.services.rule_setup import apart

AHEAD_SECONDS = 3600


@pytest.fixture
def ctx(db):
    return placement_setup.context(db)


def reconciler(db, ctx, holder):
    return Reconciler(db, WakeUps(fakeredis.FakeStrictRedis()), ctx.configuration, Leadership(db, holder))


def test_successor_waits_one_lease_and_then_finds_the_dead_node(db, ctx):
    with time_travel.ago(db, -AHEAD_SECONDS):
        placement_setup.node(db, ctx, "dead")
        assert reconciler(db, ctx, "dead").turn()

    with time_travel.still(db):
        assert not reconciler(db, ctx, "next").turn()
    successor = reconciler(db, ctx, "next")
    with time_travel.ago(db, -LEASE_SECONDS - 1):
        assert successor.turn()
        assert node_registry.get(db, "dead").state == "active"
        assert reconcile_history.last(db).age_seconds >= 0
    with time_travel.ago(db, -AHEAD_SECONDS / 2):
        assert successor.mark_missing() == ["dead"]


def test_leader_repairs_once_for_each_step_that_it_sees(db, monkeypatch):
    bring_back = Mock(return_value=[])
    monkeypatch.setattr(future_times, "bring_back", bring_back)
    watch = ClockWatch(db, lambda: 0.0)
    repairs = []
    for seconds_ago in (0, 0, 600, 600, 0, 600):
        with time_travel.ago(db, seconds_ago):
            watch.check(Mock())
        repairs.append(bring_back.call_count)

    assert repairs == [0, 0, 1, 1, 1, 2]


def test_api_places_on_live_nodes_and_sees_new_neighbours(db, ctx):
    with time_travel.ago(db, -AHEAD_SECONDS):
        for name in ("a", "b", "c"):
            placement_setup.node(db, ctx, name)
        placement_setup.created(ctx, apart("db"))

    for name in ("a", "b", "c"):
        placement_setup.node(db, ctx, name)
    other = placement_setup.created(placement_setup.process(db), apart("db"))

    assert placement_setup.created(ctx, apart("db")).node != other.node
    assert other.uuid in ctx.neighbours.of(fleet_setup.NAMESPACE).by_uuid
