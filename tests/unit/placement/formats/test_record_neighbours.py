"""A decision's neighbours are stored compactly and replay to the same decision."""

from __future__ import annotations

import random
from typing import Any
from uuid import UUID

import numpy as np
import pytest

from fleet.model.capacity.resources import Amounts
from fleet.placement.cluster_view import ClusterView
from fleet.placement.formats.record import NEIGHBOURS, UUID_BYTES, RecordWriter, neighbour_bytes, read_neighbours
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.pipeline import decide
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of

SLOT = Amounts(0, 0, 0, 1)
APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}


def a_uuid(draws: random.Random) -> str:
    return str(UUID(int=draws.getrandbits(128), version=4))


def neighbours(count: int, nodes: int) -> list[InstanceRecord]:
    draws = random.Random(7)
    return [
        InstanceRecord(
            a_uuid(draws),
            "tenant",
            node=f"node-{draws.randrange(nodes):04}",
            incoming_node=f"node-{draws.randrange(nodes):04}" if draws.random() < 0.1 else None,
            tags={"role": f"db-{draws.randrange(20)}"},
        )
        for _ in range(count)
    ]


def fleet(count: int) -> ClusterView:
    return view_of(
        *(a_node(name=f"node-{at:04}", node_id=at + 1, labels={"rack": f"r{at // 8}"}) for at in range(count))
    )


def test_thousand_neighbours_take_few_bytes_each_beyond_their_uuids() -> None:
    node_index = fleet(1000).frame.nodes
    stored = neighbour_bytes(node_index, neighbours(1000, 1000))

    assert len(stored) - 1000 * UUID_BYTES < 4_000
    assert len(neighbour_bytes(node_index, [])) < 150


def test_long_tag_pair_is_stored_once_across_tag_sets() -> None:
    node_index, draws = fleet(1).frame.nodes, random.Random(3)
    pairs = {f"key-{at}": "".join(draws.choices("abcdefghijklmnopqrstuvwxyz", k=1000)) for at in range(64)}
    seen = [
        InstanceRecord(
            a_uuid(draws), "tenant", "node-0000", tags={key: pairs[key] for key in draws.sample(list(pairs), 40)}
        )
        for _ in range(200)
    ]
    stored = neighbour_bytes(node_index, seen)

    assert len(stored) < 2 * sum(map(len, pairs.values()))
    assert dict(read_neighbours(stored, node_index)) == {one.uuid: one for one in seen}


def test_format_with_inline_pairs_is_readable() -> None:
    node_index, uuid = fleet(1).frame.nodes, a_uuid(random.Random(1))
    writer = RecordWriter()
    columns = [writer.column(np.array([0], dtype=np.int64)) for _ in range(4)]
    header = {"whole": [], "namespaces": ["tenant"], "tags": [{"role": "db"}], "columns": columns}
    writer.blobs.append(UUID(uuid).bytes)

    (read,) = read_neighbours(writer.finish(NEIGHBOURS, header), node_index).values()

    assert (read.uuid, read.tags, read.node, read.incoming_node) == (uuid, {"role": "db"}, "node-0000", "node-0000")


def test_round_trip_keeps_neighbours_and_order() -> None:
    node_index = fleet(50).frame.nodes
    seen = [
        *neighbours(30, 50),
        InstanceRecord("not-a-uuid", "tenant", node="node-0001", tags={"role": ""}, amounts=SLOT),
        InstanceRecord(a_uuid(random.Random(1)), "tenant", tags={}),
        InstanceRecord(a_uuid(random.Random(2)), "tenant", node="gone", tags={"a": "b"}, amounts=SLOT),
        InstanceRecord(a_uuid(random.Random(3)), "tenant", node="node-0002", amounts=Amounts(2, 64, 8, 1), draft=True),
    ]
    read = read_neighbours(neighbour_bytes(node_index, seen), node_index)

    assert dict(read) == {one.uuid: one for one in seen}
    assert [uuid for uuid in read if uuid in {one.uuid for one in seen[:30]}] == [one.uuid for one in seen[:30]]


@pytest.mark.parametrize(
    "asked",
    [
        {"placement_rules": [APART]},
        {"placement_rules": [{**APART, "within": "rack"}]},
        {"affinity": {"prefer_with_tag": ["role=db-3"], "prefer_without_tag": ["role"]}},
        {"affinity": {"require_without_tag": ["role=db-1"]}},
    ],
)
def test_stored_neighbours_give_same_decision(asked: dict[str, Any]) -> None:
    view = fleet(200)
    request = request_of(namespace="tenant", **asked)
    index = InstanceIndex(neighbours(400, 200))
    frame = view.frame.with_instances(index)
    again = view.frame.with_instances(read_neighbours(neighbour_bytes(frame.nodes, index.values()), frame.nodes))

    assert decide(request, ClusterView(frame), 3).as_dict() == decide(request, ClusterView(again), 3).as_dict()


def test_wrong_format_is_refused() -> None:
    with pytest.raises(ValueError, match="are not fleet-neighbours"):
        read_neighbours(b"fleet-base-1\n", fleet(1).frame.nodes)
