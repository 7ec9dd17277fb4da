"""`fleet demo`, and the program behind `./dev demo`, `./dev run` and `./dev power`."""

import time
from pathlib import Path
from typing import Annotated

import typer

from fleet.cli.parsing.flags import Commands
from fleet.cli.printing.output import console, echo
from fleet.trial.devmode import power, run, running, why_no_hosts
from fleet.trial.options import DatabaseUrl, Hosts, Port, RedisUrl


def demo(
    state: Annotated[Path, typer.Option(help="State folder; it is reset first")] = Path("var/demo"),
    port: Port = 0,
    database_url: DatabaseUrl = "",
    redis_url: RedisUrl = "",
    hosts: Hosts = True,
) -> None:
    """Start everything, boot a guest, place a burst, explain, verify, stop."""
    from fleet.loadtest.client import AdminClient
    from fleet.loadtest.demo import run_demo

    started = time.monotonic()
    out = console()
    echo(out, "Starting a cluster on this machine", "bold")
    urls = {"database_url": database_url, "redis_url": redis_url}
    with running(130, state=state, port=port, real_hosts=hosts, reset=True, **urls) as plane:
        good = run_demo(AdminClient(plane.url, key=plane.admin_key()), out, guest=plane.packages is not None)
    echo(out, f"{time.monotonic() - started:.0f} s in all; logs are in {state / 'log'}")
    if not plane.packages:
        echo(out, f"The real nodes did not start: {why_no_hosts(plane)}", "yellow")
    if not good:
        echo(out, f"something is wrong, see above{'' if plane.packages else '; no real guest ran'}", "red")
    elif plane.packages:
        echo(out, "all well: a real guest booted and migrated, and the simulated nodes passed", "green")
    else:
        echo(out, "no real guest ran; only the simulated nodes passed", "yellow")
    raise typer.Exit(0 if good else 1)


if __name__ == "__main__":
    app = typer.Typer(cls=Commands, rich_markup_mode=None, add_completion=False, pretty_exceptions_enable=False)
    for command in (demo, run, power):
        app.command()(command)
    app(prog_name="./dev")
