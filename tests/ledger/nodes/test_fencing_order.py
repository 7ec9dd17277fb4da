"""What contradicts a fencing voids its proof, also if the database's clock has stepped back in between."""

from dataclasses import replace
from uuid import uuid4

import pytest

from fleet.ledger.nodes import fencings, node_registry, outages, samples
from fleet.model.fencing.fencing import FenceAction, Fencing, FencingState, Power
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup

LAST_SAMPLE_SECONDS = 600


@pytest.fixture(autouse=True)
def silent_node(db):
    fleet_setup.register(db, "a")
    node_registry.report_worker(db, "a", {"version": "1"})
    with time_travel.ago(db, LAST_SAMPLE_SECONDS):
        sample(db)


def sample(db):
    fleet_setup.publish(db, "a", cpus=8)


def fence(db, action=FenceAction.OFF, power=Power.OFF):
    begun = Fencing(id=str(uuid4()), node="a", action=action, state=FencingState.RUNNING, by="ann")
    db.unit(lambda conn: fencings.insert(conn, begun))
    db.unit(lambda conn: fencings.finish(conn, replace(begun, state=FencingState.DONE, power=power)))


def is_proven_off(db):
    samples.mark_missing(db, 120)
    [outage] = outages.read(db).outages
    return outage.is_proven_off


CONTRADICTIONS = {
    "sample": sample,
    "report": lambda db: outages.record_sign_of_life(db, "a"),
    "check": lambda db: fence(db, FenceAction.CHECK, Power.ON),
}


@pytest.mark.parametrize("seconds", [LAST_SAMPLE_SECONDS / 2, LAST_SAMPLE_SECONDS * 2])
@pytest.mark.parametrize("contradiction", CONTRADICTIONS)
def test_contradiction_voids_the_proof_until_the_next_fencing(db, contradiction, seconds):
    fence(db)
    assert is_proven_off(db)

    with time_travel.ago(db, seconds):
        CONTRADICTIONS[contradiction](db)
    assert not is_proven_off(db)

    with time_travel.ago(db, seconds):
        fence(db)
    assert is_proven_off(db)


def test_fencing_belongs_to_the_outage_that_began_at_a_later_reading_of_the_clock(db):
    with time_travel.ago(db, LAST_SAMPLE_SECONDS * 2):
        fence(db)

    assert is_proven_off(db)
