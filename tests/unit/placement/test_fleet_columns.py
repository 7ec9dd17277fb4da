"""Columns that are computed on demand."""

import weakref

from fleet.placement.cluster_view import ClusterView
from fleet.placement.fleet_columns import CODED_COLUMNS_MAX
from tests.documents import a_document, a_node


def test_cache_of_label_columns_is_bounded():
    nodes = ClusterView.from_json(a_document(a_node(labels={"rack": "a"}))).frame.nodes
    first = weakref.ref(nodes.labelled("rack"))

    for number in range(CODED_COLUMNS_MAX):
        nodes.labelled(f"key-{number}")

    assert first() is None
    assert nodes.carrying({"rack": "a"}).all()
