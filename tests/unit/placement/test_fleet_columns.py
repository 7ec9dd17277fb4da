"""Cluster views with several errors, many labels, many neighbours or local reservations."""

import weakref
from dataclasses import replace
from decimal import Decimal

import pytest

from fleet.model.errors import InvalidRequest
from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.fleet_columns import CODED_COLUMNS_MAX
from fleet.placement.formats.record import decode, encode_base
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import affinity
from tests.documents import a_document, a_node, a_request


@pytest.mark.parametrize("name", ["n1", ""])
def test_configuration_and_node_errors_are_reported_together(name):
    with pytest.raises(InvalidRequest) as refused:
        ClusterView.from_json(a_document(a_node(), a_node(name=name), config={"RAM_OVERCOMMIT_RATIO": "x"}))

    assert [one["field"] for one in refused.value.extra["errors"]] == ["config.RAM_OVERCOMMIT_RATIO", "nodes[1].name"]


def test_cache_of_label_columns_is_bounded():
    nodes = ClusterView.from_json(a_document(a_node(labels={"rack": "a"}))).frame.nodes
    first = weakref.ref(nodes.labelled("rack"))

    for number in range(CODED_COLUMNS_MAX):
        nodes.labelled(f"key-{number}")

    assert first() is None
    assert nodes.carrying({"rack": "a"}).all()


def test_affinity_counts_all_neighbours_but_describes_only_the_first(monkeypatch):
    described: list[str] = []
    monkeypatch.setattr(affinity, "shortened", described.append)
    instances = [{"uuid": f"i{number}", "node": "n1", "tags": ["web"]} for number in range(30)]
    frame = ClusterView.from_json(a_document(a_node(), instances=instances)).frame
    request = parse_placement_request(a_request(affinity={"prefer_with_tag": ["web"]}))

    figures = affinity.figures(PlacementQuery.of(request, frame), frame, 0)

    assert (figures["score"], figures["instance_count"], len(described)) == (30, 30, 20)


def test_replay_uses_the_reservations_of_the_deciding_process():
    view = ClusterView.from_json(a_document(a_node(memory_reserved_mb=None)))
    view.configure(replace(view.config, node_ram_reservation_gb=Decimal(8)))

    for stored in (decode(encode_base(view)), ClusterView.from_json(view.to_json())):
        assert stored.frame.sample.memory_reserved[0] == 8192
