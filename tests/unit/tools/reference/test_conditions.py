"""The page of conditions matches their table, and that table matches the alerts."""

from pathlib import Path

import yaml

from fleet.model.conditions.condition import TRAITS, ConditionKind
from tools.reference.conditions import COMMAND, GENERAL_ALERT, page

ROOT = Path(__file__).parents[4]


def test_page_is_up_to_date() -> None:
    assert (ROOT / "docs/reference/conditions.md").read_text(encoding="utf-8") == page(), f"regenerate: {COMMAND}"


def test_every_kind_has_traits_whose_alerts_exist() -> None:
    groups = yaml.safe_load((ROOT / "deploy/monitoring/alerts.yml").read_text(encoding="utf-8"))["groups"]
    existing = {rule["alert"] for group in groups for rule in group["rules"]}
    named = {alert for traits in TRAITS.values() for alert in traits.alerts}

    assert set(TRAITS) == set(ConditionKind)
    assert GENERAL_ALERT in existing
    assert named <= existing - {GENERAL_ALERT}
