"""Tables keep words and ids intact at any terminal width."""

from __future__ import annotations

import contextlib
import csv
import json
import os
import pty
import re
import subprocess
import sys
import time
from collections.abc import Callable
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console
from rich.table import Table

from fleet.cli import app
from fleet.cli.commands import resources
from fleet.cli.monitoring.audit_text import print_audit
from fleet.cli.monitoring.event_text import print_events
from fleet.cli.outcome import REFUSED, CliRefusal
from fleet.cli.printing import output
from fleet.cli.printing.output import Output, OutputFormat, wrap

UUID = "6c95a2f8-7189-433c-81b3-7618fc9f3377"
ITEM = {"id": UUID, "node": "sim-01", "created_at": "2026-11-30T00:00:01.123456Z", "summary": "0 of 12 nodes fit"}
COLUMNS = ("id", "node", "created_at", "summary")
WIDTHS = (80, 120, 160, 230)
LONG_ADMIN = "system/admin-file"

Lines = Callable[..., list[str]]


@pytest.fixture
def lines_at(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Lines:
    """The lines that are printed on a terminal of that width; None means no terminal."""

    def at(width: int | None, show: Callable[[Output], None], *, verbose: bool = False) -> list[str]:
        monkeypatch.setattr(output, "terminal_width", lambda _stream: width)
        show(Output(OutputFormat.HUMAN, verbose=verbose))
        read = capsys.readouterr()
        return (read.out + read.err).splitlines()

    return at


@pytest.fixture
def printed(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Any:
    def at(width: int | None, *items: dict[str, Any], columns: tuple[str, ...] = COLUMNS) -> list[str]:
        monkeypatch.setattr(output, "terminal_width", lambda _stream: width)
        Output(OutputFormat.HUMAN).listing(items, columns)
        return [line.rstrip() for line in capsys.readouterr().out.splitlines()]

    return at


def test_wide_terminal_prints_one_line_per_item(printed: Any) -> None:
    assert printed(120, ITEM)[1].split("  ") == [UUID, "sim-01", "2026-11-30T00:00:01Z", "0 of 12 nodes fit"]


def test_headers_wrap_before_table_layout_is_dropped(printed: Any) -> None:
    lines = printed(18, {"node": "sim-01", "sample_age_seconds": 1}, columns=("node", "sample_age_seconds"))

    assert lines[-1].split() == ["sim-01", "1"]


@pytest.mark.parametrize("width", [60, 40, 20])
def test_narrow_terminal_prints_complete_paragraph_per_item(printed: Any, width: int) -> None:
    lines = printed(width, ITEM)

    assert lines[0].startswith(UUID)
    assert "…" not in " ".join(lines)
    assert " ".join(" ".join(lines).split()) == (
        f"{UUID} node sim-01 created_at 2026-11-30T00:00:01Z summary 0 of 12 nodes fit"
    )


def test_markup_is_printed_literally(capsys: pytest.CaptureFixture[str]) -> None:
    table = Table("[bold]head[/]")
    table.add_row("[red]cell[/]")

    output.console().print("[bold]line[/]")
    output.console().print(table)

    captured = capsys.readouterr().out
    for text in ("[bold]line[/]", "[bold]head[/]", "[red]cell[/]"):
        assert text in captured


def test_cli_strings_contain_no_markup() -> None:
    marked = re.compile(r"\[/\]|\[/?(?:bold|dim|red|green|yellow|italic)\b")
    sources = sorted(Path(app.__file__).parent.rglob("*.py"))

    assert len(sources) > 20
    assert [str(path) for path in sources if marked.search(path.read_text())] == []


def test_address_is_printed_literally(capsys: pytest.CaptureFixture[str]) -> None:
    # `:b:` is an emoji code.
    address = "address:2001:db8:b:1::/64"
    Output(OutputFormat.HUMAN).listing([{"by": address}], ("by",))
    Output(OutputFormat.HUMAN).text(address)
    output.console(error=True).print(address, markup=False)

    read = capsys.readouterr()

    assert [line.strip() for line in (read.out + read.err).splitlines()] == ["by", address, address, address]


def test_prose_wraps_on_terminal_but_not_in_log() -> None:
    text = "    sufficient_idle_cpu: over_limit_cpus: " + "committed_cpus 18, " * 6
    shown, logged = StringIO(), StringIO()

    for file, terminal in ((shown, True), (logged, False)):
        output.echo(Console(file=file, force_terminal=terminal, width=80, color_system=None), text)

    lines = shown.getvalue().splitlines()
    assert max(map(len, lines)) <= 80
    assert all(line.startswith(" " * 6) for line in lines[1:])
    assert words_of(lines) == text.split()
    assert len(logged.getvalue().splitlines()) == 1


def test_id_does_not_overflow_narrow_line(lines_at: Lines) -> None:
    lines = lines_at(len(UUID) + 1, lambda shown: shown.text(f"    the claim of the namespace ci is {UUID}; done"))

    assert UUID in lines[-2]
    assert max(map(len, lines)) <= len(UUID) + 1


def test_nested_values_in_cell_stay_together() -> None:
    declared = {"labels": {"kind": "simulated", "rack": "c"}, "arch": "amd64", "gpus": ["a"], "profiles": {}}

    assert output.plain(declared) == "labels=(kind=simulated rack=c) arch=amd64 gpus=a profiles=-"


def words_of(lines: list[str]) -> list[str]:
    return " ".join(lines).split()


def an_event() -> dict[str, Any]:
    figures = {f"sim-{at:02d}": {"reason": "over_limit_cpus", "current_cpus": at, "limit_cpus": 3} for at in range(8)}
    return {
        "at": "2026-11-30T00:00:01.123456Z",
        "level": "warning",
        "message": "schedule has no candidates at stage sufficient_idle_cpu, aborting",
        "payload": {"candidates": [], "dropped": figures, "instance": UUID},
    }


@pytest.mark.parametrize("width", WIDTHS)
def test_event_wraps_with_hanging_indent(lines_at: Lines, width: int) -> None:
    lines = lines_at(width, lambda shown: print_events(shown, [an_event()]), verbose=True)
    unbroken = lines_at(None, lambda shown: print_events(shown, [an_event()]))

    assert len(unbroken) == 2  # the date and one event
    assert lines[1].startswith("00:00:01.123456 [warning] schedule has no candidates")
    assert len(lines) > 3
    assert all(line.startswith("  ") for line in lines[2:])
    assert max(map(len, lines)) <= width
    assert words_of(lines) == words_of(unbroken)


@pytest.mark.parametrize("width", WIDTHS)
def test_refusal_wraps_between_words(lines_at: Lines, width: int) -> None:
    detail = " ".join(f"{at} sufficient_idle_cpu," for at in range(20))
    document = {"code": "out_of_capacity", "detail": detail, "decision_id": UUID, "remedies": [{"text": detail}]}

    def refuse(_shown: Output) -> None:
        assert app.report_error(CliRefusal(document), as_json=False) == REFUSED

    lines = lines_at(width, refuse)
    unbroken = lines_at(None, refuse)

    assert len(unbroken) == 3
    assert unbroken[2] == f"       out_of_capacity; fleet decision show {UUID}"
    assert lines[0].startswith("fleet: 0 sufficient_idle_cpu, ")
    assert all(line.startswith(" " * 7) for line in lines[1:])
    assert max(map(len, lines)) <= width
    assert words_of(lines) == words_of(unbroken)


@pytest.mark.parametrize("width", WIDTHS)
@pytest.mark.parametrize("changed", [1, 12])
def test_audit_never_truncates_time_or_caller(lines_at: Lines, width: int, changed: int) -> None:
    old = {f"limit_{at}": None for at in range(changed)}
    payload = {"by": LONG_ADMIN, "old": old, "new": dict.fromkeys(old, 40), "claim_uuid": UUID}
    event = {"at": "2026-11-30T00:53:20.000000Z", "by": LONG_ADMIN, "object_type": "claim", "object_id": UUID}
    events = [event | {"message": "namespace claim changed", "payload": payload}] * 2
    lines = lines_at(width, lambda shown: print_audit(shown, events, 2), verbose=True)

    words = words_of(lines)
    assert max(map(len, lines)) <= width
    for whole in ("2026-11-30T00:53:20Z", LONG_ADMIN):
        assert words.count(whole) == 2, lines
    assert words.count(UUID) == 4
    assert "…" not in "".join(lines)


def figures_of(**given: Any) -> dict[str, Any]:
    return dict.fromkeys((*resources.FIGURES, "instances_committed"), 123_456) | {
        "cpu_committed_row_present": True,
        "takes_instances": False,
        "takes_none_because": "cordoned",
        **given,
    }


@pytest.mark.parametrize(("width", "columns"), [(80, "SHORT"), (120, "MIDDLE"), (160, "LONG"), (230, "LONG")])
def test_resources_show_columns_that_fit(lines_at: Lines, width: int, columns: str) -> None:
    total = {"cpu_available": 1, "ram_available": 2, "disk_available": 3}
    found = {
        "per_node": {f"hv{at}": figures_of(cpu_load_1=0.5) for at in range(3)},
        "nodes": {"hypervisors": 3, "in_total": 2},
        "total": total,
        "capacity_degraded": False,
    }
    lines = lines_at(width, lambda shown: resources._print_nodes(shown, found))

    assert max(map(len, lines)) <= width
    assert "…" not in "".join(lines)
    rows = [line.split() for line in lines if line.startswith("hv")]
    assert [row[:2] for row in rows] == [[f"hv{at}", "cordoned"] for at in range(3)]
    assert {len(row) for row in rows} == {len(getattr(resources, columns))}


def test_rows_do_not_wrap_without_terminal(lines_at: Lines) -> None:
    item = ITEM | {"summary": "word " * 200}

    assert len(lines_at(None, lambda shown: shown.listing([item], COLUMNS))) == 2
    assert len(lines_at(None, lambda shown: shown.record(item))) == len(item)


@pytest.mark.parametrize("width", WIDTHS)
def test_long_field_has_hanging_indent(lines_at: Lines, width: int) -> None:
    item = {"uuid": UUID, "why": f"{UUID} " * 9}
    lines = lines_at(width, lambda shown: shown.record(item))

    assert lines[0] == f"uuid  {UUID}"
    assert all(line.startswith(" " * 6) for line in lines[2:])
    assert max(map(len, lines)) <= width
    assert words_of(lines).count(UUID) == 10


def test_terminal_width_defaults_to_80() -> None:
    program = "from fleet.cli.printing.output import *; Output(OutputFormat.HUMAN).text('word ' * 40)"
    environ = {name: value for name, value in os.environ.items() if name not in {"COLUMNS", "LINES"}}
    here, there = pty.openpty()
    try:
        subprocess.run(
            [sys.executable, "-c", program],
            stdin=there,
            stdout=there,
            stderr=there,
            env=environ,
            check=True,
            timeout=60,
        )
    finally:
        os.close(there)
    captured = b""
    # Reads may be partial. On Linux, reading a pty after its other end is closed raises an error.
    with contextlib.suppress(OSError):
        while part := os.read(here, 10_000):
            captured += part
    os.close(here)
    lines = captured.decode().splitlines()
    assert [len(line.split()) for line in lines] == [16, 15, 9]


def test_paragraph_keeps_value_next_to_name(printed: Any) -> None:
    lines = printed(60, {**ITEM, "summary": "12 words " * 6})

    assert lines[0] == f"{UUID}  node sim-01"
    assert lines[1] == "    created_at 2026-11-30T00:00:01Z"
    assert lines[2].startswith("    summary 12 words 12 words ")
    assert lines[3].startswith("      12 words" if lines[2].endswith("words") else "      words")


CONTROL_TEXT = "a\x1b[2K\x9b2K\x07\x7f\u202eb\r\n\tc"


@pytest.mark.parametrize("form", OutputFormat)
def test_control_characters_of_users_never_reach_terminal(form, capsys):
    shown = Output(form)
    item = {
        "name": CONTROL_TEXT,
        CONTROL_TEXT: CONTROL_TEXT,
        "tags": {"k": CONTROL_TEXT},
        "deep": {"a": [{CONTROL_TEXT: CONTROL_TEXT}]},
    }

    shown.record(item)
    shown.listing([item], ("name", "tags", "deep"))
    shown.text(CONTROL_TEXT)
    output.console().print(CONTROL_TEXT, Table(CONTROL_TEXT))
    app.report_error(
        CliRefusal({"code": "failed", "detail": CONTROL_TEXT}, hints=[CONTROL_TEXT]), as_json=form is OutputFormat.JSON
    )

    read = capsys.readouterr()
    assert not re.search(r"[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]", read.out + read.err)


def test_json_with_control_characters_round_trips(capsys):
    Output(OutputFormat.JSON).record({"name": CONTROL_TEXT})

    assert json.loads(capsys.readouterr().out) == {"name": CONTROL_TEXT}


def test_simple_output_has_line_for_each_value(capsys):
    Output(OutputFormat.SIMPLE).listing([{"name": "a\nb\x1b[2K"}], ("name",))

    assert capsys.readouterr().out == "name\na\\nb\\u001b[2K\n"


def test_simple_output_stays_unquoted_for_existing_scripts(capsys):
    Output(OutputFormat.SIMPLE).listing([{"a": 'x,"y"', "b": "z"}], ("a", "b"))
    Output(OutputFormat.SIMPLE).record({"metadata": {"k,1": [1, 2]}})

    assert capsys.readouterr().out.splitlines() == ["a,b", 'x,"y",z', "metadata,k,1,[1, 2]"]


@pytest.mark.parametrize(
    ("value", "cell"),
    [('a,"b"\nc', 'a,"b"\nc'), (None, ""), (0, "0"), (-1.5, "-1.5"), ("\t=1", "\\t=1")]
    + [(formula, f"'{formula}") for formula in ("=1+1", "+A1", "-1+A1", "@SUM(A1)", " =1")],
)
def test_csv_reads_back_and_contains_no_formula(value, cell, capsys):
    Output(OutputFormat.CSV).record({"name": "web", "tags": {"k": value}})

    assert list(csv.DictReader(StringIO(capsys.readouterr().out))) == [{"name": "web", "tags.k": cell}]


def test_line_break_in_user_text_cannot_forge_row(lines_at):
    event = an_event() | {"payload": {"tag": "a\nb"}}

    assert len(lines_at(None, lambda shown: shown.listing([event], ("payload",)))) == 2
    assert len(lines_at(None, lambda shown: print_events(shown, [event]))) == 2


def test_csv_keeps_a_negative_number_with_an_exponent(capsys):
    Output(OutputFormat.CSV).rows([[-0.00001]])
    assert float(capsys.readouterr().out) == -0.00001


def test_trailing_spaces_are_wrapped_in_linear_time():
    started = time.thread_time()
    assert wrap("a" + " " * 60_000, 80) == ["a"]
    assert time.thread_time() - started < 1


def test_simple_record_has_json_lists_except_in_metadata(capsys: pytest.CaptureFixture[str]) -> None:
    Output(OutputFormat.SIMPLE).record({"data_disks": [{"snapshot": True}], "metadata": {"tags": ["web"]}})

    assert capsys.readouterr().out.splitlines() == ['data_disks,[{"snapshot": true}]', "metadata,tags,['web']"]
