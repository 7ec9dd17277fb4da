"""Label changes are merged under the node's row locks, so concurrent changes lose no label."""

from __future__ import annotations

import threading

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.errors import InvalidRequest
from fleet.model.scheduling.labels import LABELS_MAX
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import fleet_setup

HOLD = "SELECT node_id FROM scheduler_node_capacity WHERE node_id = {node_id} FOR UPDATE"
AT_ONCE = 6


def labels_of(db: Database) -> dict[str, str]:
    found = node_registry.get(db, "n")
    assert found is not None
    kept = fleet_setup.rows(db, "SELECT label, value FROM node_labels WHERE node_id = :id", id=found.node_id)
    assert found.labels == {row["label"]: row["value"] for row in kept}
    return dict(found.labels)


def test_change_sets_named_labels_removes_nulls_and_keeps_rest(db: Database) -> None:
    fleet_setup.register(db, "n", labels={"rack": "a", "disk": "hdd", "tier": "x"})

    node_registry.update(
        db, "n", {"region": "north"}, label_changes={"disk": "nvme", "tier": None, "absent": None}, by=FLEET
    )

    assert labels_of(db) == {"rack": "a", "disk": "nvme"}
    (event,) = fleet_setup.events_of(db, "node updated")
    assert '"old":{"labels":{"rack":"a","disk":"hdd","tier":"x"},"region":""}' in event["payload"]


def test_no_op_change_writes_no_event(db: Database) -> None:
    fleet_setup.register(db, "n", labels={"rack": "a"})

    node_registry.update(db, "n", {}, label_changes={"rack": "a", "absent": None}, by=FLEET)
    node_registry.update(db, "n", {}, label_changes={}, by=FLEET)

    assert labels_of(db) == {"rack": "a"}
    assert fleet_setup.events_of(db, "node updated") == []


def test_change_over_label_limit_is_refused_entirely(db: Database) -> None:
    full = {f"k{at}": "v" for at in range(LABELS_MAX)}
    fleet_setup.register(db, "n", labels=full)

    with pytest.raises(InvalidRequest, match=f"at most {LABELS_MAX} labels; with these changes it would have 65"):
        node_registry.update(db, "n", {"region": "north"}, label_changes={"one": "more"}, by=FLEET)
    assert labels_of(db) == full
    node_registry.update(db, "n", {}, label_changes={"k0": None, "one": "more"}, by=FLEET)
    assert len(labels_of(db)) == LABELS_MAX


def test_waiting_change_applies_on_top_of_previous_change(maria: Database) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    node_registry.update(maria, "n", {}, label_changes={"rack": "a"}, by=FLEET)
    url = maria.url.render_as_string(hide_password=False)
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(HOLD.format(node_id=node_id))
        first = Other(url, lambda db: node_registry.update(db, "n", {}, label_changes={"disk": "nvme"}, by=FLEET))
        first.stands(maria)
        second = Other(
            url, lambda db: node_registry.update(db, "n", {}, label_changes={"tier": "x", "rack": None}, by=FLEET)
        )
        second.stands(maria)
        assert labels_of(maria) == {"rack": "a"}
    first.result()
    second.result()

    assert labels_of(maria) == {"disk": "nvme", "tier": "x"}


def test_concurrently_added_labels_are_all_kept(db: Database) -> None:
    fleet_setup.register(db, "n", labels={})
    start = threading.Barrier(AT_ONCE)

    def add(other: Database, at: int) -> None:
        start.wait(10)
        node_registry.update(other, "n", {}, label_changes={f"k{at}": "v"}, by=FLEET)

    url = db.url.render_as_string(hide_password=False)
    others = [Other(url, lambda other, at=at: add(other, at)) for at in range(AT_ONCE)]  # type: ignore[misc]
    for other in others:
        other.result()

    assert labels_of(db) == {f"k{at}": "v" for at in range(AT_ONCE)}
