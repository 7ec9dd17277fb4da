"""The admin's resources view: the document's fields, from placement's own arithmetic; unknown is null, never zero."""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal
from typing import Any

import pytest

from fleet.ledger.nodes.node_figures import Counters, SampledNode
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.services.monitoring.views import node_resources
from tests.support.ledger.example_settings import EXAMPLE_CONFIG

METRICS: dict[str, Any] = {
    "is_hypervisor": True,
    "cpu_schedulable": 14,
    "cpu_max_per_instance": 16,
    "cpu_load_1": 0.5,
    "cpu_total_instance_vcpus": 6,
    "memory_max": 65536,
    "memory_available": 60000,
    "memory_reserved_mb": 4096,
    "memory_total_instance_actual": 8192,
    "disk_total_gb": 1000,
    "disk_free_gb": 900,
    "disk_reservation_gb": 20.5,
}
ROW = Counters(
    limit_cpus=42,
    limit_memory_mb=192512,
    limit_disk_gb=979,
    limit_instances=None,
    used_cpus=4,
    used_memory_mb=4096,
    used_disk_gb=50,
    used_instances=2,
    pending_memory_mb=1000,
    pending_disk_gb=10,
    sleepy_memory_mb=0,
    expected_demand=1.2,
    storage="",
)
NODE = SampledNode(
    node_id=1,
    name="n1",
    state=NodeState.ACTIVE,
    scheduling=Scheduling.ENABLED,
    sample_age_seconds=1.0,
    metrics=METRICS,
    counters=ROW,
)
CONFIG = EXAMPLE_CONFIG


def test_node_is_charged_max_of_measured_and_committed() -> None:
    shown = node_resources(NODE, CONFIG)

    assert (shown["cpu_measured"], shown["cpu_committed"], shown["cpu_limit"]) == (6, 4, 42)
    assert shown["cpu_available"] == 42 - 6
    assert shown["cpu_committed_row_present"] is True


def test_stale_limit_shows_as_disagreement() -> None:
    shown = node_resources(NODE, replace(CONFIG, cpu_overcommit_ratio=Decimal(2)))

    assert (shown["cpu_hard_max"], shown["cpu_limit"]) == (28, 42)


def test_unsized_node_differs_from_idle_node() -> None:
    shown = node_resources(NODE._replace(counters=None), CONFIG)

    assert (shown["cpu_committed"], shown["cpu_committed_row_present"], shown["cpu_limit"]) == (0, False, None)
    assert shown["cpu_hard_max"] == 42


def test_memory_and_disk_are_smaller_of_ledger_and_measurement() -> None:
    shown = node_resources(NODE, CONFIG)

    # The measurement binds: available - reserved - ceil(pending / ratio); the ledger alone would have more.
    assert shown["ram_available"] == 60000 - 4096 - 334
    assert shown["ram_max_per_instance"] == 60000 - 4096
    assert shown["ram_max"] == 3 * 65536
    # A reservation of 20.5 GiB keeps 21 whole ones.
    assert shown["disk_available"] == 900 - 21 - 10


def test_unknown_figures_are_null() -> None:
    shown = node_resources(NODE._replace(metrics={"is_hypervisor": True}), CONFIG)

    unknown = ("cpu_schedulable", "cpu_hard_max", "cpu_measured", "memory_max", "ram_available", "disk_available")
    assert [shown[name] for name in unknown] == [None] * len(unknown)


@pytest.mark.parametrize(
    ("figure", "room"),
    [("cpu_total_instance_vcpus", "cpu_available"), ("memory_total_instance_actual", "ram_available")],
)
def test_unmeasured_instance_usage_is_not_zero(figure: str, room: str) -> None:
    metrics = {name: value for name, value in METRICS.items() if name != figure}

    assert node_resources(NODE, CONFIG)[room] is not None
    assert node_resources(NODE._replace(metrics=metrics), CONFIG)[room] is None


def test_unlimited_cpus_have_no_remaining_count() -> None:
    row = ROW._replace(limit_cpus=None)
    shown = node_resources(NODE._replace(counters=row), replace(CONFIG, cpu_overcommit_ratio=None))

    assert (shown["cpu_hard_max"], shown["cpu_limit"], shown["cpu_available"]) == (None, None, None)
