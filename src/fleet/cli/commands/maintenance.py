"""`fleet maintenance`."""

from collections import Counter
from typing import Annotated

from typer import Argument, Exit, Option

from fleet.cli.completion import completion
from fleet.cli.outcome import REFUSED
from fleet.cli.parsing.dry_run import ExitCode, require_dry_run
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import CommandGroup, pairs
from fleet.cli.printing.output import Output, warn
from fleet.cli.session import CliContext
from fleet.client import NotFound
from fleet.client.records import Maintenance

app = CommandGroup()
NodeName = Annotated[str, Argument(help="The node's name")]


@app.command()
def start(
    cli: CliContext,
    *,
    label: Annotated[list[str] | None, Option(metavar="K=V", help="Only nodes with this label; repeatable")] = None,
    exclude: Annotated[
        list[str] | None, Option(metavar="NODE", help="Not this node; repeatable", autocompletion=completion.nodes)
    ] = None,
    nodes_at_once: Annotated[str, Option(metavar="N|N%", help="The size of the largest wave")] = "1",
    ignore_pins: Annotated[bool, Option("--ignore-pins", help="Move pinned instances away and back")] = False,
    stop_unmovable: Annotated[
        bool, Option("--stop-unmovable", help="Stop the guests that cannot move, and start them again")
    ] = False,
    shutdown_timeout: Annotated[int | None, duration_option("Overrides the timeouts of the stopped guests")] = None,
    settle: Annotated[
        int | None, duration_option("How long a restarted guest runs before a sibling is stopped; 60s by default")
    ] = None,
    ignore_reserve: Annotated[
        bool, Option("--ignore-reserve", help="Go below the failure reserve of SURVIVE=node")
    ] = False,
    ignore_down_siblings: Annotated[
        bool, Option("--ignore-down-siblings", help="Stop a guest even if a sibling is down for another cause")
    ] = False,
    pause_after_wave: Annotated[
        bool, Option("--pause-after-wave", help="Wait for `resume` after each wave, as for a health check")
    ] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Only show the plan")] = False,
    exit_code: ExitCode = False,
) -> None:
    """Empty the hypervisors in waves. Work on each node that is ready, and report it with `done`."""
    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    started = cli.api.maintenance.start(
        labels=pairs(label or [], "--label"),
        exclude=exclude or [],
        nodes_at_once=nodes_at_once,
        ignore_pins=ignore_pins,
        stop_unmovable=stop_unmovable,
        shutdown_seconds=shutdown_timeout,
        settle_seconds=settle,
        ignore_reserve=ignore_reserve,
        ignore_down_siblings=ignore_down_siblings,
        pause_after_wave=pause_after_wave,
        dry_run=dry_run,
    )
    _print(cli.output, started)
    if not dry_run:
        cli.output.text("follow it: fleet maintenance show")
    if exit_code and any(node.wave is None for node in started.nodes):
        raise Exit(REFUSED)


@app.command()
def show(cli: CliContext) -> None:
    """Show the latest maintenance with its nodes."""
    _print(cli.output, cli.api.maintenance.get())


@app.command()
def done(cli: CliContext, node: NodeName) -> None:
    """Report that the work on a ready node has ended. It opens once it answers and its stopped guests run."""
    _print(cli.output, cli.api.maintenance.done(node), only=node)


@app.command()
def skip(cli: CliContext, node: NodeName) -> None:
    """Go on without a node. One that has been ready stays cordoned."""
    _print(cli.output, cli.api.maintenance.skip(node), only=node)
    if cli.output.is_human and _is_cordoned(cli, node):
        cli.output.text(f"{node} stays cordoned; to open it, and start the guests that the maintenance stopped:")
        cli.output.text(f"  fleet node uncordon {node}")


@app.command()
def proceed(cli: CliContext, node: NodeName) -> None:
    """Let a node go on without the siblings or the stopped guests that it waits for now."""
    _print(cli.output, cli.api.maintenance.proceed(node), only=node)


@app.command()
def resume(cli: CliContext) -> None:
    """End the pause after a wave."""
    _print(cli.output, cli.api.maintenance.resume())


@app.command()
def cancel(cli: CliContext) -> None:
    """End the maintenance and its drains. Ready nodes stay cordoned until `done`."""
    _print(cli.output, cli.api.maintenance.cancel())


def _is_cordoned(cli: CliContext, node: str) -> bool:
    try:
        return cli.api.nodes.get(node).scheduling == "cordoned"
    except NotFound:  # it was removed
        return False


def _print(output: Output, maintenance: Maintenance, only: str | None = None) -> None:
    if output.is_json:
        output.json(maintenance.raw)
        return
    nodes = [node for node in maintenance.nodes if only in {None, node.node}]
    nodes.sort(key=lambda node: (node.wave is None, node.wave))
    guests = [guest | {"node": node.node} for node in nodes for guest in node.unmovable]
    if guests and output.is_human and only is None:
        consequence = "; the running ones are stopped and started again" if maintenance.stop_unmovable else ""
        output.text(f"these guests cannot move{consequence}:")
        output.listing(guests, ("node", "namespace", "name", "why"))
        output.text()
    output.listing([node.raw for node in nodes], ("node", "wave", "state", "why"))
    output.text()
    counts = Counter(node.state.replace("_", " ") for node in maintenance.nodes)
    if maintenance.state == "planned":
        waves = max(node.wave or 0 for node in nodes)
        summary = f"dry run, nothing was changed; waves: {waves}, moves: {maintenance.expected_moves}"
    else:
        summary = f"{maintenance.state}; nodes: " + ", ".join(f"{count} {state}" for state, count in counts.items())
    output.text(f"maintenance: {summary}", style="bold")
    if maintenance.reason and only is None:  # it predates the command
        output.text(maintenance.reason)
    for warning in maintenance.warnings:
        warn(warning)
    if counts["ready"]:
        output.text("after your work on a ready node: fleet maintenance done NODE")
