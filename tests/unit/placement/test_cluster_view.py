"""The cluster view is updated row by row and is immutable for readers."""

from decimal import Decimal
from typing import Any

import numpy as np
import pytest

from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.gpu_inventory import NO_GPUS, GpuDevice, GpuInventory
from fleet.model.nodes.node import CapacityRow, NodeRecord
from fleet.placement.cluster_view import ClusterView
from fleet.placement.columns import UNKNOWN, UNLIMITED
from tests.documents import a_node

NOW = 1_796_000_000_000_000


def a_record(name: str, node_id: int, **changes: Any) -> NodeRecord:
    parts = {
        "metrics": a_node()["metrics"],
        "sample_at_us": NOW - 5_000_000,
        "capacity": CapacityRow(Limits(42, 192512, 980, None), Amounts(2, 4096, 20, 1), Decimal("0.6"), 7, 8),
    }
    return NodeRecord(name, node_id, **{**parts, **changes})


def a_row(node_id: int, **changes: Any) -> tuple[Any, ...]:
    """A database row equivalent to `a_record`, with overrides."""
    columns = {
        "limit_cpus": 42,
        "limit_memory_mb": 192512,
        "limit_disk_gb": 980,
        "limit_instances": None,
        "used_cpus": 2,
        "used_memory_mb": 4096,
        "used_disk_gb": 20,
        "used_instances": 1,
        "expected_demand": Decimal("0.600"),
        "pending_memory_mb": 7,
        "pending_disk_gb": 8,
        "cpu_load_1": Decimal("0.500"),
        "cpu_schedulable": 14,
        "state": "active",
        "scheduling": "enabled",
        "sample_at_us": NOW - 5_000_000,
        "counted": True,
        "sleepy_memory_mb": 0,
    }
    return (node_id, *{**columns, **changes}.values())


def two_nodes() -> ClusterView:
    return ClusterView.from_records([a_record("n1", 11), a_record("n2", 12)], ClusterConfig(), NOW)


def column(view: ClusterView, name: str) -> list[int]:
    return [int(value) for value in view.frame.counter(name)]


def test_nodes_are_found_by_name_and_by_id() -> None:
    view = two_nodes()

    assert [view.index_of("n2"), view.index_of("n9")] == [1, -1]
    assert [view.index_of_id(12), view.index_of_id(99)] == [1, -1]
    assert [(view.node_id(at), view.name(at)) for at in range(2)] == [(11, "n1"), (12, "n2")]


def test_record_and_ledger_row_are_equivalent() -> None:
    view = two_nodes()
    before = view.version

    assert view.update_counters([a_row(11), a_row(12)]) == []
    assert before == view.version
    assert view.rows_changed_since(before).tolist() == []


def test_only_differing_rows_count_as_changed() -> None:
    view = two_nodes()
    before = view.version

    view.update_counters([a_row(11), a_row(12, used_cpus=5, cpu_load_1=0.25, scheduling="cordoned")])

    assert view.version > before
    assert view.rows_changed_since(before).tolist() == [1]
    assert column(view, "used_cpus") == [2, 5]
    assert column(view, "cpu_load_1") == [500, 250]


def test_unknown_nodes_are_returned() -> None:
    view = two_nodes()

    assert view.update_counters([a_row(99), a_row(11, used_cpus=9)]) == [99]
    assert column(view, "used_cpus") == [9, 2]


def test_unsampled_node_is_returned_when_its_row_appears() -> None:
    view = ClusterView.from_records([a_record("n1", 11, capacity=None, metrics={})], ClusterConfig(), NOW)

    assert view.update_counters([a_row(11)]) == [11]

    view.update_records([a_record("n1", 11)])

    assert view.update_counters([a_row(11)]) == []


def test_null_is_unlimited_for_limit_and_unknown_for_figure() -> None:
    view = two_nodes()

    view.update_counters([a_row(11, limit_cpus=None, cpu_load_1=None, cpu_schedulable=None, sample_at_us=None)])

    found = [column(view, name)[0] for name in ("limit_cpus", "cpu_load_1", "cpu_schedulable", "sample_at_us")]
    assert found == [UNLIMITED, UNKNOWN, UNKNOWN, UNKNOWN]


def test_node_can_be_excluded_from_totals() -> None:
    view = two_nodes()

    view.update_counters([a_row(12, counted=False)])

    assert column(view, "counted") == [1, 0]


def test_node_in_unknown_state_is_not_candidate() -> None:
    view = two_nodes()

    view.update_counters([a_row(11, state="upgrading", scheduling="parked")])

    assert [column(view, name)[0] for name in ("state", "scheduling")] == [UNKNOWN, UNKNOWN]


def test_frames_never_change() -> None:
    view = two_nodes()
    frame = view.frame
    before = frame.ledger.copy(), frame.sample.matrix.copy(), frame.nodes.names

    view.update_counters([a_row(11, used_cpus=9)])
    view.update_records([a_record("n2", 12, metrics={})])
    view.update_records([a_record("n3", 13)])
    view.remove(11)
    view.now_us = NOW + 1

    assert np.array_equal(before[0], frame.ledger)
    assert np.array_equal(before[1], frame.sample.matrix)
    assert (before[2], NOW, {}) == (frame.nodes.names, frame.now_us, dict(frame.instances))
    with pytest.raises(ValueError, match="read-only"):
        frame.ledger[0, 0] = 1
    assert list(view.frame.nodes.names) == ["n2", "n3"]


def test_new_node_and_changed_declaration_change_layout() -> None:
    view = two_nodes()
    before = view.layout_version

    view.update_records([a_record("n3", 13)])
    added = view.layout_version
    view.update_records([a_record("n3", 13, labels={"rack": "b"})])
    declared = view.layout_version
    view.configure(ClusterConfig(ram_overcommit_ratio=Decimal(3)))

    assert before < added < declared < view.layout_version
    assert view.frame.nodes.attributes[2].labels == {"rack": "b"}


def test_new_sample_changes_row_but_not_layout() -> None:
    view = two_nodes()
    before, layout = view.version, view.layout_version

    view.update_records([a_record("n2", 12, metrics={**a_node()["metrics"], "memory_available": 1})])

    assert view.samples_changed_since(before).tolist() == [1]
    assert layout == view.layout_version


def test_same_records_again_change_nothing() -> None:
    view = two_nodes()
    before = view.version

    view.update_records([a_record("n1", 11), a_record("n2", 12)])
    view.update_records([])
    view.configure(ClusterConfig())

    assert before == view.version


def test_removal_leaves_other_nodes_unchanged() -> None:
    view = two_nodes()
    view.update_counters([a_row(12, used_cpus=5)])
    before = view.version

    view.remove(11)
    view.remove(11)

    assert column(view, "used_cpus") == [5]
    assert view.index_of_id(12) == 0
    assert view.layout_version > before


def test_duplicate_record_names_raise() -> None:
    with pytest.raises(ValueError, match="2 node records hold only 1 different names"):
        ClusterView.from_records([a_record("n1", 11), a_record("n1", 12)], ClusterConfig(), NOW)


def test_figures_of_older_daemons_are_read() -> None:
    metrics = {
        **a_node()["metrics"],
        "disk_busy_ms_per_second": "16.6",
        "memory_available": "lots",
        "queue_waiting": 2.5,
        "memory_reserved_mb": -4096,
        "disk_reservation_gb": -0.5,
    }

    frame = ClusterView.from_records([a_record("n1", 11, metrics=metrics)], ClusterConfig(), NOW).frame

    names = (
        "disk_busy_ms_per_second",
        "memory_available",
        "queue_waiting",
        "memory_reserved_mb",
        "disk_reservation_gb",
    )
    assert [int(frame.sample.column(name)[0]) for name in names] == [16600, UNKNOWN, 3, UNKNOWN, UNKNOWN]


def test_kinds_of_removed_cards_disappear() -> None:
    cards = {11: GpuInventory(devices=(GpuDevice("GPU-1", "NVIDIA A100"),)), 12: GpuInventory(count=1, kind="A10")}
    view = two_nodes()
    view.update_gpus(cards)
    view.update_gpus({11: NO_GPUS})

    assert view.frame.gpus.kinds() == {"A10"}
