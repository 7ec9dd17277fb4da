"""Affinity among many neighbours."""

from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import affinity
from tests.documents import a_document, a_node, a_request


def test_affinity_counts_all_neighbours_but_describes_only_the_first(monkeypatch):
    described: list[str] = []
    monkeypatch.setattr(affinity, "shortened", described.append)
    instances = [{"uuid": f"i{number}", "node": "n1", "tags": ["web"]} for number in range(30)]
    frame = ClusterView.from_json(a_document(a_node(), instances=instances)).frame
    request = parse_placement_request(a_request(affinity={"prefer_with_tag": ["web"]}))

    figures = affinity.figures(PlacementQuery.of(request, frame), frame, 0)

    assert (figures["score"], figures["instance_count"], len(described)) == (30, 30, 20)
