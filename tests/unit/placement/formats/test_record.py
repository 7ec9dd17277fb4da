"""Stored cluster views and decisions: small, and they replay to the same decision."""

from dataclasses import replace
from decimal import Decimal
from typing import Any

import numpy as np
import pytest

from fleet.model.nodes.node import Offer
from fleet.placement.cluster_view import ClusterView
from fleet.placement.columns import COLUMN_MAX, LEDGER, UNKNOWN, UNLIMITED
from fleet.placement.formats import record
from fleet.placement.formats.record import (
    decode,
    decode_decision,
    encode_base,
    encode_changes,
    encode_decision,
    pack,
    unpack,
)
from fleet.placement.pipeline import decide
from tests.documents import a_document, a_node
from tests.unit.placement.decisions import request_of, view_of


def a_fleet(count: int) -> ClusterView:
    nodes = [
        a_node(
            name=f"node-{i:04}", node_id=i + 1, cpu_load_1=i % 7, scheduling="cordoned" if i % 50 == 0 else "enabled"
        )
        for i in range(count)
    ]
    return view_of(*nodes, instances=[{"uuid": "i1", "node": "node-0001", "cpus": 2, "memory_mb": 1024}])


def grow(view: ClusterView, at: int) -> None:
    """Place one more instance on a node, as the ledger would."""
    row: list[Any] = [None if value == UNLIMITED else value for value in view.frame.ledger[:, at].tolist()]
    row[4:8] = [row[4] + 2, row[5] + 4096, row[6] + 20, row[7] + 1]
    row[8], row[11] = (row[8] + 1200) / 1000, row[11] / 1000
    names = ("created", "active"), ("enabled", "cordoned")
    row[13], row[14] = names[0][row[13]], names[1][row[14]]
    assert view.update_counters([(at + 1, *row[:-2], row[-1])]) == []


def answers(view: ClusterView, **changes: Any) -> Any:
    return decide(request_of(**changes), view, 77).as_dict()


@pytest.mark.parametrize(
    "values",
    [
        [],
        [0],
        [UNKNOWN, UNLIMITED, 0, 5],
        [-127, 127],
        [-128, 128],
        [2**31, -(2**31)],
        [UNKNOWN, COLUMN_MAX, UNLIMITED],
        [2**31 - 1],
    ],
)
def test_packing_keeps_every_value(values: list[int]) -> None:
    column = np.array(values, dtype=np.int64)

    assert values == unpack(*pack(column)).tolist()


def test_base_replays_to_same_decision() -> None:
    view = a_fleet(60)

    again = decode(encode_base(view))

    assert answers(view) == answers(again)
    assert view.to_json() == again.to_json()


def test_base_keeps_worker_reports_and_image_locations() -> None:
    real = {"worker": True, "networks": ["lan"], "machines": ["pc"], "cpu_models": ["EPYC"], "region": "north"}
    view = view_of(
        a_node(name="n1", **real, blobs_share_instances_disk=True),
        a_node(name="n2"),
        a_node(name="n3", **real, blobs_free_gb=30, blobs_reservation_gb=0.5),
        a_node(name="n4", worker=True),
        a_node(name="n5", storage="nfs", storage_offline="storage nfs at /mnt does not answer"),
        a_node(name="n6", nearly_full_pools=["vms"], offline_pools={"bulk": "it is not mounted"}),
    )

    again = decode(encode_base(view))

    assert view.to_json() == again.to_json() == ClusterView.from_json(view.to_json()).to_json()
    assert view.frame.nodes.attributes == again.frame.nodes.attributes


def test_changes_replay_onto_their_base() -> None:
    view = a_fleet(60)
    base, version = encode_base(view), view.version
    for at in (1, 2, 9):
        grow(view, at)
    view.now_us += 5_000_000

    again = decode(base, encode_changes(view, version))

    assert answers(view) == answers(again)
    assert view.to_json() == again.to_json()


def test_changes_replay_onto_checkpoint() -> None:
    view = a_fleet(60)
    base, full = encode_base(view), view.version
    grow(view, 1)
    checkpoint = encode_changes(view, full)
    version = view.keep_frame()
    grow(view, 1)
    grow(view, 3)

    again = decode(base, checkpoint, encode_changes(view, version))

    assert view.to_json() == again.to_json()


def test_changes_since_unmarked_version_use_full_rows() -> None:
    view = a_fleet(30)
    base, version = encode_base(view), view.version
    for at in range(1, 9):
        grow(view, at)
        view.keep_frame()

    assert view.kept_frame(version) is None
    assert answers(view) == answers(decode(base, encode_changes(view, version)))


def test_new_sample_is_part_of_changes() -> None:
    view = a_fleet(30)
    base, version = encode_base(view), view.version
    twin = view_of(a_node(name="node-0004", node_id=5, memory_available=4096, cpu_load_1=4)).frame
    view._replace_samples(np.array([4]), twin.sample.matrix)

    assert "node-0004" not in answers(view)["ranked"]
    assert answers(view) == answers(decode(base, encode_changes(view, version)))


def test_new_nodes_need_new_base() -> None:
    view = a_fleet(3)
    version = view.version
    view.remove(1)

    with pytest.raises(ValueError, match="need a new base"):
        encode_changes(view, version)


def test_changes_cost_about_ten_bytes_row() -> None:
    view = a_fleet(1000)
    encode_base(view)
    version = view.version
    for at in range(1, 201):
        if at % 50:
            grow(view, at)

    assert len(encode_changes(view, version)) < 200 * 10


def test_stored_decision_is_small_and_lists_dropped_nodes() -> None:
    view = a_fleet(1000)
    decision = decide(request_of(), view, 5)

    data = encode_decision(decision, "1.2.3")
    stored = decode_decision(data)

    assert len(data) < 1000
    assert (stored.version, stored.seed, stored.summary) == ("1.2.3", 5, decision.summary)
    assert stored.counts == decision.counts == {"scheduling_state": {"cordoned": 20}}
    assert stored.ranked_count == 980
    form = stored.as_dict(view.frame.nodes.names)
    assert form["ranked"] == list(decision.ranked[:200])
    assert form["dropped"]["scheduling_state"]["cordoned"][1] == "node-0050"


def test_stored_refusal_keeps_its_code_and_remedy() -> None:
    decision = decide(request_of(memory_mb=60000), a_fleet(12), 5)

    form = decode_decision(encode_decision(decision)).as_dict()

    assert (form["code"], form["stage"], form["transient"]) == ("out_of_capacity", "sufficient_idle_memory", True)
    assert form["remedy"] == decision.remedy
    assert form["dropped"]["scheduling_state"]["cordoned"] == [0]


@pytest.mark.parametrize("read", [decode, decode_decision])
def test_wrong_format_is_refused(read: Any) -> None:
    with pytest.raises(ValueError, match="these 5 bytes are not fleet-"):
        read(b"hello")


def test_base_of_another_version_is_read_by_column_name() -> None:
    view = a_fleet(3)
    data = encode_base(view)

    described = record.RecordReader(record.BASE, data)
    described.header["ledger"][0][0] = "limit_of_the_future"
    described.column(described.header["node_ids"])
    matrix = record._matrix(described, described.header["ledger"], LEDGER)

    assert set(matrix[0].tolist()) == {UNKNOWN}
    assert matrix[1].tolist() == view.frame.ledger[1].tolist()


def test_offers_of_0_5_0_are_read_from_their_separate_lists() -> None:
    header = {
        "offers": [{"networks": ["lan", "nat"], "machines": ["q35"], "cpu_models": []}],
        "features": [["uefi"]],
        "user_networks": [["nat"]],
        "cpu_features": [["avx"]],
        "same_bridge": [["lan,old"]],
        "network_access": [{"closed_networks": ["lan"], "absent_default": ["prod"]}],
    }

    assert [replace(offer, worker_lacks=()) for offer in record._offers_in(header)] == [
        Offer(
            networks=("lan", "nat"),
            machines=("q35",),
            features=("uefi",),
            user_networks=("nat",),
            cpu_features=("avx",),
            closed_networks=("lan",),
            absent_default=("prod",),
            same_bridge=("lan,old",),
        )
    ]


def test_replay_uses_the_reservations_of_the_deciding_process():
    view = ClusterView.from_json(a_document(a_node(memory_reserved_mb=None)))
    view.configure(replace(view.config, node_ram_reservation_gb=Decimal(8)))

    for stored in (decode(encode_base(view)), ClusterView.from_json(view.to_json())):
        assert stored.frame.sample.memory_reserved[0] == 8192
