"""What a clock that was ahead has written counts from now, and a node's history keeps its order."""

from dataclasses import replace
from uuid import uuid4

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks import future_times
from fleet.ledger.nodes import blocks, fencings, node_registry, outages, samples
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.ledger.records.requests import group_turns
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET, RECOVERY
from fleet.model.fencing.fencing import FenceAction, Fencing, FencingState, Power
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import LEASE_SECONDS
from fleet.model.tasks.task import Task, TaskKind
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup

AHEAD_SECONDS = 36_000
MAX_AGE_SECONDS = 120


@pytest.fixture
def node_id(db):
    made = fleet_setup.node(db, "a", cpus=8)
    node_registry.report_worker(db, "a", {"version": "1"})
    return made


def ahead(db, more_seconds=0):
    return time_travel.ago(db, -AHEAD_SECONDS - more_seconds)


def later(db, seconds):
    return time_travel.ago(db, -seconds)


def bring_back(db):
    assert future_times.bring_back(db, leases.acquire(db, str(uuid4()), "test", 600)) == []


def sample(db):
    fleet_setup.publish(db, "a", cpus=8)


def fence(db):
    begun = Fencing(id=str(uuid4()), node="a", action=FenceAction.OFF, state=FencingState.RUNNING, by=RECOVERY)
    db.unit(lambda conn: fencings.insert(conn, begun))
    db.unit(lambda conn: fencings.finish(conn, replace(begun, state=FencingState.DONE, power=Power.OFF)))


def evacuate(db):
    db.unit(lambda conn: tasks.insert(conn, Task(kind=TaskKind.EVACUATE, node="a", id=str(uuid4()), by=FLEET), 60))


def cluster_after_silence(db, seconds=600):
    with later(db, seconds):
        samples.mark_missing(db, MAX_AGE_SECONDS)
        return outages.read(db)


def test_dead_node_goes_missing_one_silence_from_now_and_no_sooner(db, node_id):
    with ahead(db):
        sample(db)

    bring_back(db)

    assert samples.mark_missing(db, MAX_AGE_SECONDS) == []
    with later(db, MAX_AGE_SECONDS + 1):
        assert samples.mark_missing(db, MAX_AGE_SECONDS) == ["a"]
        assert node_registry.get(db, "a").sample_age_seconds > MAX_AGE_SECONDS


STEPS = {
    "sample": sample,
    "fencing": fence,
    "report": lambda db: outages.record_sign_of_life(db, "a"),
    "stop": lambda db: outages.announce_stop(db, "a"),
}


@pytest.mark.parametrize(
    ("history", "is_proven_off", "has_announced_stop"),
    [
        ("sample fencing", True, False),
        ("fencing sample", False, False),
        ("sample fencing report", False, False),
        ("sample report fencing", True, False),
        ("sample stop", False, True),
        ("stop sample", False, False),
    ],
)
def test_history_keeps_its_order(db, node_id, history, is_proven_off, has_announced_stop):
    for position, step in enumerate(history.split()):
        with ahead(db, 10 * position):
            STEPS[step](db)

    bring_back(db)

    [outage] = cluster_after_silence(db).outages
    assert outage.is_proven_off is is_proven_off
    assert outage.has_announced_stop is has_announced_stop
    assert outage.heard_at <= now_us(db) + time_travel.SECOND_US


def test_fencing_counts_in_the_limit_for_one_hour_from_now(db, node_id):
    with ahead(db):
        fence(db)

    bring_back(db)

    assert cluster_after_silence(db, 3000).attempts == 1
    assert cluster_after_silence(db, 3601).attempts == 0


def test_dead_node_stays_evacuated_and_does_not_seem_to_return_from_its_block(db, node_id):
    db.unit(lambda conn: blocks.RECORD.run(conn, name="a", identity="", pools="[]", addresses='["192.0.2.1"]'))
    with ahead(db):
        sample(db)
    with ahead(db, 600):
        evacuate(db)
        blocks.request(db, "a", "request", "")

    bring_back(db)

    assert not blocks.get(db, "a").has_returned(MAX_AGE_SECONDS)
    assert cluster_after_silence(db).outages == []
    with later(db, 700):
        sample(db)
        assert blocks.get(db, "a").has_returned(MAX_AGE_SECONDS)


def test_evacuation_before_the_nodes_return_does_not_cover_its_next_outage(db, node_id):
    with ahead(db):
        evacuate(db)
    sample(db)

    bring_back(db)

    assert [outage.name for outage in cluster_after_silence(db).outages] == ["a"]


def test_next_sample_includes_a_guest_that_settled_in_the_future(db, node_id):
    with ahead(db):
        sample(db)
        fleet_setup.settle(db, fleet_setup.admitted(db, fleet_setup.ask(node_id, memory_mb=512)))
    with ahead(db, 60):
        sample(db)

    bring_back(db)

    fleet_setup.assert_exact(db)
    with later(db, 1):
        sample(db)
    assert fleet_setup.row(db, node_id)["pending_memory_mb"] == 0


def test_lease_of_a_dead_worker_lasts_its_length_from_now(db, node_id):
    with ahead(db):
        fleet_setup.planned(db, "op", OperationKind.STOP, str(uuid4()), fleet_setup.NAMESPACE, node_id)
    with ahead(db, 1):
        assert operations.lease(db, "op", "dead", LEASE_SECONDS)

    with time_travel.still(db):
        bring_back(db)
        assert operations.lease(db, "op", "next", LEASE_SECONDS) is None
    with later(db, LEASE_SECONDS + 1):
        assert operations.lease(db, "op", "next", LEASE_SECONDS)


def test_back_off_lasts_its_length_from_now(db, node_id):
    with ahead(db):
        fleet_setup.planned(
            db, "op", OperationKind.START, str(uuid4()), fleet_setup.NAMESPACE, node_id, delay_seconds=300
        )

    bring_back(db)

    with later(db, 200):
        assert operations.lease(db, "op", "worker", LEASE_SECONDS) is None
    with later(db, 301):
        assert operations.lease(db, "op", "worker", LEASE_SECONDS)


def test_summary_ages_from_now_but_the_stamp_stays(db):
    with ahead(db):
        for subject in (Subject.VERIFICATION, Subject.STAMP):
            db.unit(lambda conn, subject=subject: summaries.store(conn, subject, {}))
    assert future_times.read_clock(db).ahead

    bring_back(db)

    assert summaries.get(db, Subject.VERIFICATION).age_seconds >= 0
    assert summaries.get(db, Subject.STAMP).age_seconds < 0
    assert not future_times.read_clock(db).ahead


def test_turn_of_a_group_lasts_its_length_from_now(db):
    with ahead(db):
        assert group_turns.take(db, "team", "dead")

    assert not group_turns.take(db, "team", "next")
    with later(db, group_turns.TURN_SECONDS + 1):
        assert group_turns.take(db, "team", "next")
