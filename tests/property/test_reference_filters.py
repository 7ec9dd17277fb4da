"""The pipeline ranks exactly the nodes that the reference implementation finds."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.pipeline import decide
from tests.property.fleets import AFFINITIES, LAWS, SEEDS, bodies, known_documents
from tests.property.naive import Naive

# Neighbours distinguish nodes most, so every other request constrains them.
ASKED = st.one_of(bodies(), st.tuples(bodies(), AFFINITIES).map(lambda pair: {**pair[0], "affinity": pair[1]}))
MANY = settings(LAWS, max_examples=400)


@pytest.mark.system
@MANY
@given(document=known_documents(), body=ASKED, seed=SEEDS)
def test_ranked_nodes_match_reference(document: dict[str, Any], body: dict[str, Any], seed: int) -> None:
    names = {node["name"] for node in document["nodes"]}
    pin = body.get("placement", {}).get("node")
    assume(names >= ({pin} if pin else set()) | set(body.get("destinations", [])))

    decision = decide(parse_placement_request(body), ClusterView.from_json(document), seed)

    assert set(decision.ranked) == Naive(document, body).fitting()


@pytest.mark.system
def test_examples_cover_refusals_and_rankings_for_every_reason() -> None:
    seen: set[tuple[str, bool]] = set()

    @settings(LAWS, database=None, max_examples=300)
    @given(document=known_documents(), body=bodies())
    def collect(document: dict[str, Any], body: dict[str, Any]) -> None:
        seen.add((body["reason"], bool(Naive(document, body).fitting())))

    collect()
    assert seen == {(reason, fits) for reason in ("create", "resize", "migrate", "evacuate") for fits in (True, False)}
