"""Properties of every stage, checked on generated fleets."""

import json
from typing import Any

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from fleet.model.request import PlacementRequest
from fleet.placement.cluster_view import ClusterView
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.pipeline import decide
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import NamedStage, Scorer, all_stages
from tests.property.fleets import LAWS, SEEDS, documents, orders, requests, shuffled


def verdicts(item: NamedStage, query: PlacementQuery, frame: FleetColumns) -> dict[str, str | None]:
    """Each node's drop reason (None if kept) or, for a scorer, its score."""
    if isinstance(item.stage, Scorer):
        scores = item.stage.score(query, frame)
        return {} if scores is None else dict(zip(frame.nodes.names, map(str, scores.tolist()), strict=True))
    drops = item.stage.drops(query, frame)
    return {
        name: next((reason.code for reason, mask in drops or () if mask[at]), None)
        for at, name in enumerate(frame.nodes.names)
    }


@LAWS
@given(document=documents(), request=requests(), data=st.data())
def test_stage_is_pure_function_of_nodes(
    document: dict[str, Any], request: PlacementRequest, data: st.DataObject
) -> None:
    frame = ClusterView.from_json(document).frame
    ledger, sample = frame.ledger.copy(), frame.sample.matrix.copy()
    other = ClusterView.from_json(shuffled(document, data.draw(orders(len(frame))))).frame
    query, other_query = PlacementQuery.of(request, frame), PlacementQuery.of(request, other)

    for item in all_stages():
        first, again, elsewhere = (
            verdicts(item, query, frame),
            verdicts(item, query, frame),
            verdicts(item, other_query, other),
        )

        assert first == again == elsewhere, item.name
        assert np.array_equal(ledger, frame.ledger), item.name
        assert np.array_equal(sample, frame.sample.matrix), item.name


@LAWS
@given(document=documents(), request=requests())
def test_drops_have_declared_reasons_and_json_figures(document: dict[str, Any], request: PlacementRequest) -> None:
    frame = ClusterView.from_json(document).frame
    query = PlacementQuery.of(request, frame)

    for item in all_stages():
        figures = [item.stage.figures(query, frame, at) for at in range(len(frame))]
        assert figures == json.loads(json.dumps(figures, allow_nan=False)), item.name
        if isinstance(item.stage, Scorer):
            scores = item.stage.score(query, frame)
            assert scores is None or (scores.dtype == np.int64 and scores.shape == (len(frame),)), item.name
            continue
        drops, flags = item.stage.drops(query, frame) or (), item.stage.flags(query, frame)
        assert {reason for reason, _ in drops} <= set(item.stage.reasons), item.name
        assert all(mask.dtype == np.bool_ and mask.shape == (len(frame),) for _, mask in drops), item.name
        assert all(mask.dtype == np.bool_ and mask.shape == (len(frame),) for mask in flags.values()), item.name


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_node_is_kept_iff_no_stage_drops_it(document: dict[str, Any], request: PlacementRequest, seed: int) -> None:
    decision = decide(request, ClusterView.from_json(document), seed, explain=True)
    names = {node["name"] for node in document["nodes"]}
    reported = {name: [stage.name for stage in decision.stages if name in stage.dropped] for name in names}

    assert set(decision.ranked) == {name for name, stages in reported.items() if decision.stages and not stages}


@LAWS
@given(document=documents(), request=requests())
def test_every_drop_reason_includes_figures(document: dict[str, Any], request: PlacementRequest) -> None:
    """A reason is useful only with the values that the stage compared."""
    decision = decide(request, ClusterView.from_json(document), 0, explain=True)

    assert [
        (stage.name, name) for stage in decision.stages for name, reported in stage.dropped.items() if len(reported) < 2
    ] == []
