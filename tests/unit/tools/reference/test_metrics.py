"""The metrics reference page matches the code."""

from __future__ import annotations

import re
from pathlib import Path

from fleet.services.monitoring.metric_catalogue import COUNTERS, GAUGES
from tools.reference.metrics import COMMAND, metric_names, page

PAGE = Path(__file__).parents[4] / "docs" / "reference" / "metrics.md"
KNOWN_BY_THESE_NAMES = {
    "scheduler_capacity_node_expected_demand",
    "scheduler_capacity_last_success_timestamp_seconds",
    "scheduler_capacity_unguarded_admissions_total",
    "node_resource_health",
}
"""Names that existing alerts use."""


def test_page_is_up_to_date() -> None:
    assert PAGE.read_text(encoding="utf-8") == page(), f"regenerate: {COMMAND}"


def test_every_metric_is_named_once_with_unit_and_meaning() -> None:
    described = [(one.name, one.unit, one.meaning) for one in GAUGES]
    described += [(one.name, one.unit, one.meaning) for one in COUNTERS]

    assert len({name for name, _, _ in described}) == len(described)
    assert all(unit and meaning.endswith(".") for _, unit, meaning in described)
    assert all(re.fullmatch(r"[a-z][a-z0-9_]*", name) for name, _, _ in described)


def test_metric_names_used_in_alerts_are_stable() -> None:
    assert metric_names() >= KNOWN_BY_THESE_NAMES
