"""`fleet demo`, and the program behind `./dev demo`, `./dev run` and `./dev power`."""

import time
from pathlib import Path
from typing import Annotated

import typer

from fleet.cli.flags import Commands
from fleet.cli.output import console, echo
from fleet.trial.devmode import power, run, running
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
    echo(out, f"Starting a control plane with {'two real nodes and ' if hosts else ''}eleven simulated ones", "bold")
    urls = {"database_url": database_url, "redis_url": redis_url}
    with running(130, state=state, port=port, real_hosts=hosts, reset=True, **urls) as plane:
        good = run_demo(AdminClient(plane.url, key=plane.admin_key()), out, guest=plane.packages is not None)
    verdict, style = ("all well", "green") if good else ("something is wrong, see above", "red")
    echo(out, f"{verdict}, {time.monotonic() - started:.0f} s in all; logs are in {state / 'log'}", style)
    raise typer.Exit(0 if good else 1)


if __name__ == "__main__":
    app = typer.Typer(cls=Commands, rich_markup_mode=None, add_completion=False, pretty_exceptions_enable=False)
    for command in (demo, run, power):
        app.command()(command)
    app(prog_name="./dev")
