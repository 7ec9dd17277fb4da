"""`fleet status`."""

import time
from collections.abc import Mapping
from typing import Annotated, Any, Final

from typer import Exit, Option

from fleet.cli.monitoring import condition_text
from fleet.cli.outcome import REFUSED, CliRefusal
from fleet.cli.printing.output import Output, note, warn
from fleet.cli.session import CliContext
from fleet.client import Forbidden

LABELS: Final = {"redis": "Redis", "api": "API"}
CONDITION_COLUMNS: Final = (
    *("id", "kind", "severity", "object_type", "object", "started_at"),
    *("is_planned", "muted_until", "sentence", "next_step"),
)
SHOWN_OF_KIND_MAX: Final = 3
INDENT: Final = " " * 17  # below the summary
RETRY_SECONDS: Final = 15  # outlasts a failover of the database
NEXT_STEPS: Final = (
    "this host may be cut off; run `fleet status` on another",
    "read `journalctl -u mariadb -u sf-api` on the control hosts",
)


def status(
    cli: CliContext,
    only_conditions: Annotated[
        bool, Option("--conditions", help="List all conditions and no check, also with --csv and --simple")
    ] = False,
) -> None:
    """Show what needs attention, and whether the fleet could lose any one host now.

    Exit 1 if it could not. The conditions do not change the exit code. Only the admin gets the checks.
    """
    output = cli.output
    try:
        answer = _ask(cli)
    except Forbidden:
        _show_own_conditions(output, cli.api.get("/attention"), only_conditions=only_conditions)
        return
    if only_conditions:
        _list_conditions(output, answer)
    elif output.is_json:
        output.json(answer)
    elif output.is_human:
        _print_report(output, answer)
    else:
        output.listing(list(map(_row, answer["checks"])), ("subject", "ok", "summary", "detail", "next_step"))
        if answer["conditions"]:
            note(f"needs attention now: {len(answer['conditions'])}; --conditions lists that instead of the checks")
    if not answer["can_lose_host"]:
        raise Exit(REFUSED)


def _ask(cli: CliContext) -> Any:
    """Other commands wait minutes for the database. Here, its absence is the answer."""
    deadline = time.monotonic() + RETRY_SECONDS

    def pause_before_retry(seconds: float) -> None:
        if time.monotonic() + seconds > deadline:
            detail = "the fleet cannot lose a host now: no API with a working database answers"
            raise CliRefusal({"code": "database_unavailable", "detail": detail}, hints=NEXT_STEPS)
        time.sleep(seconds)

    cli.api.sleep = pause_before_retry
    return cli.api.get("/status")


def _show_own_conditions(output: Output, attention: Mapping[str, Any], *, only_conditions: bool) -> None:
    if only_conditions or not output.is_json:
        _list_conditions(output, attention)
    else:
        output.json(attention)
    if not only_conditions:
        note("only the admin can check whether the fleet could lose a host")


def _row(check: Mapping[str, Any]) -> dict[str, Any]:
    texts = {name: "; ".join(problem[name] for problem in check["problems"]) for name in ("detail", "next_step")}
    return {**check, **texts}


def _list_conditions(output: Output, answer: Mapping[str, Any]) -> None:
    if output.is_human:
        condition_text.print_conditions(output, answer["conditions"], answer["unknown"])
        return
    output.listing(answer["conditions"], CONDITION_COLUMNS)
    if answer["unknown"]:
        warn(condition_text.doubt(answer["unknown"]))


def _print_report(output: Output, answer: Mapping[str, Any]) -> None:
    condition_text.print_conditions(output, answer["conditions"], answer["unknown"], of_kind_max=SHOWN_OF_KIND_MAX)
    if not answer["conditions"] and not answer["can_lose_host"]:
        output.text("The checks below ask something else: whether the fleet would recover if a host failed.", hang=0)
    output.text()
    _print_checks(output, answer)


def _print_checks(output: Output, answer: Mapping[str, Any]) -> None:
    output.text(f"Could I lose a host now? {'Yes' if answer['can_lose_host'] else 'No'}.", style="bold")
    output.text()
    for check in answer["checks"]:
        label = LABELS.get(check["subject"], check["subject"])
        verdict = "yes" if check["ok"] else "NO"
        output.text(f"{label:<12}{verdict:<5}{check['summary']}", style="" if check["ok"] else "red")
        for remark in check["notes"]:
            output.text(INDENT + remark)
        for problem in check["problems"]:
            output.text(INDENT + problem["detail"])
            output.text(f"{INDENT}next: {problem['next_step']}")
    _print_guests(output, answer["guests"])


def _print_guests(output: Output, guests: Mapping[str, Any]) -> None:
    """This line has no verdict, because it does not change the answer."""
    is_lacking = guests["uncovered"] or guests["overdue"] or guests["weaker"]
    output.text(f"{'guests':<12}{'-':<5}{guests['summary']}", style="yellow" if is_lacking else "")
    if is_lacking:
        output.text(f"{INDENT}`fleet snapshot coverage` lists them")
