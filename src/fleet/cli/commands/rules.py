"""`fleet rules`."""

from typing import Annotated, Final

from typer import Exit, Option

from fleet.cli.outcome import REFUSED
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import abridge, note
from fleet.cli.session import CliContext
from fleet.model.scheduling.siblings import APART

app = CommandGroup()
COLUMNS: Final = ("name", "namespace", "node", "constraint", "neighbours")
HINT: Final = "`fleet instance show NAME` prints the rules; migrate or update an instance, or run `fleet rebalance`"
APART_HINT: Final = "a maintenance has joined siblings; if they stay so, open another node, make room, or migrate one"
WAVE_HINT: Final = "nothing to do; the maintenance moves its guests back after the present wave"
NAMES_MAX: Final = 5


@app.command()
def check(cli: CliContext, namespace: Annotated[str | None, Option(help="Only in this namespace")] = None) -> None:
    """List the constraints of instances that do not hold now. Exit 1 if there are any."""
    broken = cli.api.get_all("/rules/check", namespace=namespace)
    named = [item | {"neighbours": " ".join(other["name"] for other in item["neighbours"])} for item in broken]
    cli.output.listing(broken if cli.output.is_json else named, COLUMNS, title="broken constraints")
    if broken:
        if cli.output.is_human:
            returning = sorted({item["name"] for item in broken if item["awaits_wave"]})
            if returning:
                note(f"{abridge(returning, NAMES_MAX)}: {WAVE_HINT}")
            kinds = {item["constraint"] for item in broken if not item["awaits_wave"]}
            if kinds - {APART}:
                note(HINT)
            if APART in kinds:
                note(APART_HINT)
        raise Exit(REFUSED)
