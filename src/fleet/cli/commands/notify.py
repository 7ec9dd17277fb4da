"""`fleet notify`."""

import time
from typing import Annotated, Final

from typer import Argument, Exit, Option

from fleet.cli.outcome import REFUSED
from fleet.cli.parsing.durations import mute_time
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.session import CliContext

POLL_SECONDS: Final = 1.0
POLLS_MAX: Final = 120

app = CommandGroup()
ConditionId = Annotated[str, Argument(metavar="ID", help="The condition, as `fleet status` prints it")]


@app.command()
def test(cli: CliContext) -> None:
    """Send a message from each control host to each of its targets, and show their answers.

    It exits 1 unless every control host has a target, and all have accepted the message.
    """
    answer = cli.api.request("POST", "/notifications/tests")
    for _ in range(POLLS_MAX):
        if not answer["waiting_for"]:
            break
        time.sleep(POLL_SECONDS)
        answer = cli.api.request("GET", f"/notifications/tests/{answer['id']}")
    results = answer["results"] + [
        {"host": host, "target": None, "error": "no answer"} for host in answer["waiting_for"]
    ]
    rows = [{**result, "answer": result["error"] or "accepted"} for result in results]
    cli.output.listing(rows, ("host", "target", "answer"))
    if any(result["error"] for result in results):
        raise Exit(REFUSED)


@app.command()
def mute(
    cli: CliContext,
    condition: ConditionId,
    seconds: Annotated[int, Option("--for", parser=mute_time, metavar="DURATION", help="Such as 2d; at most a year")],
) -> None:
    """Send no message about a condition for a while. It stays listed."""
    answer = cli.api.request("POST", "/notifications/mute", {"condition": condition, "seconds": seconds})
    cli.output.record(answer)


@app.command()
def unmute(cli: CliContext, condition: ConditionId) -> None:
    """Send messages about a condition again."""
    cli.output.record(cli.api.request("POST", "/notifications/mute", {"condition": condition, "seconds": 0}))
