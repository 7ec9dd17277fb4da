"""An overdrawn claim and an unguarded admission write an event on each relevant timeline."""

from __future__ import annotations

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.model.capacity.admission import Admitted
from tests.support.ledger import fleet_setup

OVER_CLAIM = "placement admitted over namespace capacity claim"


@pytest.mark.vectors
def test_shakenfist_v14_overage_is_recorded_on_instance_and_namespace(db: Database) -> None:
    node_id = fleet_setup.node(db, "here", cpus=8)
    fleet_setup.claim(db, limit=(1, 1024, 10))
    ask = fleet_setup.ask(node_id, cpus=2)

    fleet_setup.admitted(db, ask)

    on_instance = events.listing(db, "instance", ask.instance_uuid)
    on_namespace = events.listing(db, "namespace", ask.namespace)
    assert [event.message for event in on_instance] == [OVER_CLAIM]
    assert [event.message for event in on_namespace] == [OVER_CLAIM]
    assert (on_instance[0].level, on_instance[0].payload["node"]) == ("warning", "here")
    (found,) = on_instance[0].payload["claim_dimensions"]
    assert (found["dimension"], found["limit"], found["used"], found["requested"]) == ("cpus", 1, 0, 2)


def test_admission_within_claim_records_no_overage(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    fleet_setup.claim(db, limit=(4, 1024, 10))
    ask = fleet_setup.ask(node_id, cpus=2)

    fleet_setup.admitted(db, ask)

    assert events.listing(db, "instance", ask.instance_uuid) == []


def test_admission_on_unsized_node_is_recorded(db: Database) -> None:
    node_id = fleet_setup.register(db)
    ask = fleet_setup.ask(node_id, admit_unsized=True)
    fleet_setup.node(db, cpus=8)

    outcome = fleet_setup.admit(db, ask)

    assert isinstance(outcome, Admitted)
    assert outcome.unguarded
    messages = [event.message for event in events.listing(db, "instance", ask.instance_uuid)]
    assert messages == ["instance placed without capacity guard"]
