"""Reserved huge pages are neither offered to ordinary guests nor used by them."""

from fleet.placement.pipeline import decide
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of


def test_empty_node_with_pages_ranks_before_a_node_in_use():
    pages = [{"name": "huge-pages-mb:2", "part": "0", "cell": 0, "total": 65_536}]
    with_pages = a_node(name="pages", memory_max=131_072, memory_available=65_536, resources=pages)
    in_use = a_node(name="used", memory_max=65_536, memory_available=45_000)
    view = view_of(in_use, with_pages)

    decision = decide(request_of(strategy="balanced"), view, 0)

    assert [view.name(at) for at in decision.ranked_indices] == ["pages", "used"]
