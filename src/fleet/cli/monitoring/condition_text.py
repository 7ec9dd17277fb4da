"""Conditions as text for a terminal."""

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from fleet.cli.printing.output import Output, printable
from fleet.model.conditions.condition import MORE

STYLES: Final = {"critical": "red", "warning": "yellow"}
INDENT: Final = " " * 12  # as the verdicts of the checks below


def print_conditions(
    output: Output, conditions: Sequence[Mapping[str, Any]], unknown: Sequence[str], *, of_kind_max: int | None = None
) -> None:
    none_found = "unknown" if unknown else "nothing"
    output.text(f"Needs attention now: {len(conditions) or none_found}.", style="bold")
    if unknown:
        output.text(f"fleet {doubt(unknown)}.", style="yellow", hang=0)
    printed = Counter[str]()
    left_out = Counter[str]()
    for condition in conditions:
        kind = condition["kind"]
        if printed[kind] == of_kind_max and condition["id"] != f"{kind}:{MORE}":
            left_out[kind] += 1
            continue
        printed[kind] += 1
        output.text()
        _print_condition(output, condition)
    if left_out:
        counts = ", ".join(f"{count} more of the kind {kind}" for kind, count in left_out.items())
        output.text()
        output.text(f"{INDENT}`fleet status --conditions` also lists {counts}.", hang=0)


def doubt(unknown: Sequence[str]) -> str:
    return f"could not find out all about {', '.join(unknown).replace('_', ' ')}"


def _print_condition(output: Output, condition: Mapping[str, Any]) -> None:
    facts = [f"id {condition['id']}"]
    if condition["started_at"]:
        facts.append(f"since {_minute(condition['started_at'])}")
    if condition["muted_until"]:
        facts.append(f"muted until {_minute(condition['muted_until'])}")
    if condition["is_planned"]:
        facts.append("caused by the maintenance")
    severity = condition["severity"]
    sentence = printable(condition["sentence"], keep="")  # a line break in a quoted error could forge a next step
    output.text(severity.ljust(len(INDENT)) + sentence, style=STYLES.get(severity, ""), hang=len(INDENT))
    output.text(f"{INDENT}next: {condition['next_step']}")
    output.text(INDENT + ", ".join(facts), style="dim")


def _minute(timestamp: str) -> str:
    return datetime.fromisoformat(timestamp).strftime("%Y-%m-%d %H:%M UTC")
