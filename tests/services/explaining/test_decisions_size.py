"""The audit record of a large refusal stays small, in storage and in the response."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records.history import decisions as stored
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.formats.record import STORED_NODES_MAX, encode_base, encode_changes, encode_decision
from fleet.placement.pipeline import decide
from fleet.services.base.context import Context
from fleet.services.explaining import decisions
from tests.benchmarks.decision_times import NOW_US, records

NODES = 10_000
STORED_MAX = 16 * 1024
ANSWERED_MAX = 192 * 1024
STATES = ("active", "active", "active", "active", "missing", "error")
ASKED: Mapping[str, Any] = {"cpus": 40, "memory_mb": 700_000, "disk_gb": 3000, "region": "eu"}


def of_every_kind() -> ClusterView:
    """Nodes that fail at many stages for many reasons, in an order that compresses badly."""
    made = [
        replace(
            node,
            state=STATES[number * 7919 % len(STATES)],
            region="eu" if number * 104_729 % 13 else "us",
            metrics=node.metrics if number % 17 else {},
            capacity=node.capacity if number % 19 else None,
        )
        for number, node in enumerate(records(NODES))
    ]
    view = ClusterView.from_records(made, ClusterConfig(), NOW_US)
    # The otherwise eligible nodes are full.
    ledger = view.frame.ledger.copy()
    ledger[4] = ledger[0]
    return ClusterView(replace_ledger(view, ledger))


def replace_ledger(view: ClusterView, ledger: Any) -> Any:
    old = view.frame
    return type(old)(old.nodes, ledger, old.sample, old.now_us, old.instances, old.gpus)


@pytest.fixture(scope="module")
def refusal() -> tuple[bytes, DecisionRow]:
    """A refusal by ten thousand nodes, after the base of its cluster view."""
    view = of_every_kind()
    base, version = encode_base(view), view.version
    decision = decide(parse_placement_request(ASKED), view, 7)
    assert decision.refused
    row = DecisionRow(
        id="d" * 36,
        instance_uuid=None,
        namespace="system",
        reason="create",
        outcome="refused",
        code=decision.code or "",
        node_id=None,
        seed=7,
        base_id="b" * 36,
        changes=encode_changes(view, version),
        record=encode_decision(decision),
        request=ASKED,
        walk=[],
        summary=decision.summary,
        version="0",
    )
    return base, row


@pytest.fixture
def refused(db: Database, refusal: tuple[bytes, DecisionRow]) -> tuple[Context, DecisionRow]:
    """The refusal, stored as the service stores it."""
    base, row = refusal
    stored.insert_base(db, row.base_id, None, base)
    db.unit(lambda conn: stored.insert(conn, row))
    return bootstrap.with_parts(load_settings(None, {}), db, lambda _wake: None, {}), row


def test_record_of_ten_thousand_nodes_takes_few_kilobytes(refused: tuple[Context, DecisionRow]) -> None:
    ctx, row = refused
    read = decisions.get(ctx, row.id, None)

    answered = json.dumps(decisions.record(ctx, read))

    assert len(read.record) + len(read.changes) + len(json.dumps(read.request)) <= STORED_MAX
    assert len(answered) <= ANSWERED_MAX


def test_every_node_is_counted_and_first_ones_have_their_figures(refused: tuple[Context, DecisionRow]) -> None:
    ctx, row = refused
    record = decisions.record(ctx, row)
    replayed = decisions.replay(ctx.database, row)

    assert sum(sum(reasons.values()) for reasons in record["counts"].values()) == NODES
    assert len(record["counts"]) > 4
    assert len(record["figures"]) == STORED_NODES_MAX
    for name, figures in record["figures"].items():
        stage = next(stage for stage in replayed.stages if name in stage.dropped)
        assert figures == {"stage": stage.name, **stage.dropped[name]}


def test_omitted_details_can_be_computed_from_saved_view(refused: tuple[Context, DecisionRow]) -> None:
    ctx, row = refused

    replayed = decisions.replay(ctx.database, row)

    assert encode_decision(replayed) == row.record
    assert sum(len(stage.dropped) for stage in replayed.stages) == NODES


def test_remedies_are_recomputed_from_stored_decision(refused: tuple[Context, DecisionRow]) -> None:
    ctx, row = refused

    first, again = (decisions.record(ctx, row)["remedies"] for _ in range(2))

    assert first == again
    assert first


def test_decision_without_view_has_counts_but_no_figures(
    refused: tuple[Context, DecisionRow],
) -> None:
    ctx, row = refused

    record = decisions.record(ctx, replace(row, base_id=None))

    assert {"figures", "remedies"}.isdisjoint(record)
    assert record["counts"]
