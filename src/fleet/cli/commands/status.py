"""`fleet status`."""

import time
from collections.abc import Mapping
from typing import Any, Final

from typer import Exit

from fleet.cli.outcome import REFUSED, CliRefusal
from fleet.cli.output import Output
from fleet.cli.session import CliContext

LABELS: Final = {"redis": "Redis", "api": "API"}
INDENT: Final = " " * 17  # below the summary
RETRY_SECONDS: Final = 15  # outlasts a failover of the database
NEXT_STEPS: Final = (
    "this host may be cut off; run `fleet status` on another",
    "read `journalctl -u mariadb -u sf-api` on the control hosts",
)


def status(cli: CliContext) -> None:
    """Show whether the fleet could lose any one host now, and what to do if not. Exit 1 if not. Admin only."""
    answer = _ask(cli)
    if cli.output.is_json:
        cli.output.json(answer)
    elif cli.output.is_human:
        _print_checks(cli.output, answer)
        _print_expiries(cli.output, answer["expiring"])
    else:
        cli.output.listing(list(map(_row, answer["checks"])), ("subject", "ok", "summary", "detail", "next_step"))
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


def _row(check: Mapping[str, Any]) -> dict[str, Any]:
    texts = {name: "; ".join(problem[name] for problem in check["problems"]) for name in ("detail", "next_step")}
    return {**check, **texts}


def _print_checks(output: Output, answer: Mapping[str, Any]) -> None:
    output.text(f"Could I lose a host now? {'Yes' if answer['can_lose_host'] else 'No'}.", style="bold")
    output.text()
    for check in answer["checks"]:
        label = LABELS.get(check["subject"], check["subject"])
        verdict = "yes" if check["ok"] else "NO"
        output.text(f"{label:<12}{verdict:<5}{check['summary']}", style="" if check["ok"] else "red")
        for note in check["notes"]:
            output.text(INDENT + note)
        for problem in check["problems"]:
            output.text(INDENT + problem["detail"])
            output.text(f"{INDENT}next: {problem['next_step']}")


def _print_expiries(output: Output, expiring: Mapping[str, Any]) -> None:
    if not expiring["total"]:
        return
    output.text()
    output.text(f"Certificates and tokens to renew: {expiring['total']}", style="yellow")
    for expiry in expiring["items"]:
        subject = expiry["kind"].replace("_", " ")
        if expiry["host"]:
            subject += f" of {expiry['host']}"
        day = expiry["expires_at"].partition("T")[0]
        output.text(f"  {subject}, valid until {day}: run `{expiry['command']}`")
