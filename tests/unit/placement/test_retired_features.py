"""A decision from a fleet of mixed releases replays as it was made, and the same names restrict no new decision."""

from typing import Any

import pytest

from fleet.placement.cluster_view import ClusterView
from fleet.placement.formats import record
from fleet.placement.pipeline import decide
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of

OF_0_5_0 = ["addresses", "data_disks", "drives", "portable_seed", "restart", "user_mac"]
REQUESTS = [
    {"restart": "on-failure"},
    {"virtual_hardware": {"tablet": True}},
    {"features": ["portable_seed"]},
    {"networks": ["nat"], "fixed_addresses": {"nat": {"mac": "02:00:00:12:34:56"}}},
]


@pytest.fixture
def view() -> ClusterView:
    offer = {"worker": True, "networks": ["nat"], "user_networks": ["nat"]}
    newer = a_node(name="newer", node_id=1, features=OF_0_5_0, **offer)
    return view_of(newer, a_node(name="older", node_id=2, features=["addresses"], **offer))


def base_of_0_5_0(view: ClusterView) -> bytes:
    reader = record.RecordReader(record.BASE, record.encode_base(view))
    for offer in reader.header["offers"]:
        del offer["worker_lacks"]
    writer = record.RecordWriter()
    writer.blobs.append(reader.rest())
    return writer.finish(record.BASE, reader.header)


def ranked(view: ClusterView, request: dict[str, Any]) -> set[str]:
    return {view.frame.nodes.names[at] for at in decide(request_of(**request), view, 1).ranked_indices}


@pytest.mark.parametrize("request_fields", REQUESTS)
def test_stored_view_and_its_export_drop_the_older_worker(view: ClusterView, request_fields: dict[str, Any]) -> None:
    stored = record.decode(base_of_0_5_0(view))

    assert ranked(stored, request_fields) == {"newer"}
    assert ranked(ClusterView.from_json(stored.to_json()), request_fields) == {"newer"}


@pytest.mark.parametrize("request_fields", REQUESTS)
def test_view_of_today_drops_no_node(view: ClusterView, request_fields: dict[str, Any]) -> None:
    assert ranked(view, request_fields) == {"newer", "older"}
    assert ranked(record.decode(record.encode_base(view)), request_fields) == {"newer", "older"}
