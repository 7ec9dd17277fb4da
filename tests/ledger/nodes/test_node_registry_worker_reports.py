"""A worker's hypervisor report is stored with the node, and written only when it changes."""

from __future__ import annotations

from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, view_rows
from fleet.model.nodes.node import Offer
from tests.support.ledger import fleet_setup

ABILITIES = {"version": "9.0.0", "networks": ["lan"], "machines": ["pc-q35-7.2"], "cpu_models": ["EPYC"]}


def row_of(db: Database) -> dict[str, Any]:
    (row,) = fleet_setup.rows(db, "SELECT worker_since, updated_at FROM nodes WHERE name = 'n'")
    return dict(row)


def test_report_is_part_of_node_and_repeating_it_writes_nothing(db: Database) -> None:
    fleet_setup.register(db, "n", backend="libvirt")
    assert node_registry.get(db, "n").worker is None

    assert node_registry.report_worker(db, "n", ABILITIES)
    assert node_registry.get(db, "n").worker == ABILITIES
    first = row_of(db)
    fleet_setup.tick(db)
    assert node_registry.report_worker(db, "n", {**ABILITIES, "networks": ("lan",)})
    assert row_of(db) == first

    assert node_registry.report_worker(db, "n", {**ABILITIES, "networks": ["lan", "nat"]})
    second = row_of(db)
    assert node_registry.get(db, "n").worker["networks"] == ["lan", "nat"]
    assert second["worker_since"] == first["worker_since"]
    assert second["updated_at"] > first["updated_at"]


def test_report_of_unknown_node_is_refused(db: Database) -> None:
    assert not node_registry.report_worker(db, "n", ABILITIES)


def test_view_refresh_reads_report_with_declared_fields(db: Database) -> None:
    fleet_setup.register(db, "n", backend="libvirt")
    (page,) = view_rows.everything(db)
    assert page.records[0].offer is None

    node_registry.report_worker(db, "n", ABILITIES)

    (record,) = view_rows.declared_since(db, page.now_us)
    assert record.offer == Offer(("lan",), ("pc-q35-7.2",), ("EPYC",))
