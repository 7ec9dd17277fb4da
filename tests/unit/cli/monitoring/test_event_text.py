"""Event output: the latest events, oldest first, grouped by day."""

from __future__ import annotations

import json
from typing import Any, get_args

import pytest

from fleet.api.routers.admin import ObjectType
from fleet.api.routers.events import Level
from fleet.cli.monitoring.audit_text import OBJECT_TYPES
from fleet.cli.monitoring.event_text import LEVELS, EventOptions, print_events, show_events
from fleet.cli.outcome import Misused
from fleet.cli.printing import output
from fleet.cli.printing.output import Output, OutputFormat
from fleet.cli.session import CliContext
from fleet.client import Client


def an_event(at: str, message: str, **payload: Any) -> dict[str, Any]:
    return {"at": at, "level": "info", "message": message, "payload": payload}


@pytest.mark.parametrize("older", [False, True])
def test_latest_events_are_shown_with_omission_note(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], older: bool
) -> None:
    asked: list[dict[str, Any]] = []
    # A page may be short, or empty, and name the next one.
    pages = iter([([5], "5"), ([], "4"), ([4, 3], "3" if older else None), ([2], None)])

    def get(_client: Client, _path: str, **query: Any) -> dict[str, Any]:
        asked.append(query)
        ids, cursor = next(pages)
        return {"items": [an_event("2026-11-30T00:00:00Z", str(one)) for one in ids], "next_cursor": cursor}

    monkeypatch.setattr(Client, "get", get)
    cli = CliContext(Output(OutputFormat.HUMAN), "http://unused.invalid", "system", None, {"FLEET_KEY": "unused"})
    show_events(cli, "/instances/i", EventOptions(limit=3, level="error"))
    out = capsys.readouterr().out

    assert out.endswith("(UTC)\n00:00:00 3\n00:00:00 4\n00:00:00 5\n")
    assert [query["cursor"] for query in asked] == [None, "5", "4", *(["3"] if older else [])]
    assert all(query["newest_first"] and query["level"] == "error" for query in asked)
    assert ("older events are left out" in out) is older


def test_each_day_is_written_once_above_its_events(capsys: pytest.CaptureFixture[str]) -> None:
    events = [
        an_event("2026-11-29T23:59:59.000001Z", "first", node="a"),
        an_event("2026-11-29T23:59:59.000002Z", "second"),
        an_event("2026-11-30T00:00:00.000000Z", "third"),
    ]

    print_events(Output(OutputFormat.HUMAN), events)

    assert capsys.readouterr().out.splitlines() == [
        "2026-11-29 (UTC)",
        "23:59:59.000001 first: node a",
        "23:59:59.000002 second",
        "2026-11-30 (UTC)",
        "00:00:00.000000 third",
    ]


def test_terminal_gets_sentences_without_routine_events(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    at = "2026-11-30T08:15:00.000001Z"
    newest_first = [
        an_event(at, "of a later release") | {"sentence": "Something new\x1b[2J", "routine": False},
        an_event(at, "guest crashed", node="hv1") | {"level": "warning"},
        an_event(at, "instance move settled", from_node_id=1, to_node_id=2) | {"routine": True},
        an_event(at, "instance stop requested", by="system/ops"),
    ]
    items = [{"routine": False} | event for event in newest_first]
    monkeypatch.setattr(Client, "get", lambda *_, **_query: {"items": items})
    monkeypatch.setattr(output, "terminal_width", lambda _stream: 80)
    cli = CliContext(Output(OutputFormat.HUMAN), "http://unused.invalid", "system", None, {"FLEET_KEY": "unused"})

    show_events(cli, "/instances/i", EventOptions())

    assert capsys.readouterr().out.splitlines() == [
        "2026-11-30 (UTC)",
        "08:15:00  A stop was requested (by system/ops)",
        "08:15:00  [warning] The guest crashed on hv1",
        "08:15:00  Something new\\u001b[2J",
        "Routine events are left out; --verbose shows them",
    ]


def test_json_has_only_the_stored_fields(capsys: pytest.CaptureFixture[str]) -> None:
    stored = an_event("2026-11-30T08:15:00.000001Z", "instance started")

    print_events(Output(OutputFormat.JSON), [stored | {"sentence": "The guest started", "routine": False}])

    assert json.loads(capsys.readouterr().out) == {"items": [stored]}


def test_cli_kinds_and_levels_match_service() -> None:
    assert get_args(ObjectType) == OBJECT_TYPES
    assert get_args(Level) == LEVELS


def test_empty_time_range_error_suggests_swapping_bounds() -> None:
    with pytest.raises(Misused, match="at most 30min old") as refused:
        EventOptions(since=1800, until=3600).query()

    assert refused.value.hint.endswith("--since 1h --until 30min")
    EventOptions(level="warning", since=3600, until=1800).query()
