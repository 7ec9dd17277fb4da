"""`fleet claim exercise`. Every `fleet claim` command imports this module: keep it light."""

from typing import Annotated

from typer import Exit, Option

from fleet.cli.parsing.durations import duration_option, wait_time
from fleet.cli.session import CliContext


def exercise(
    cli: CliContext,
    no_instances: Annotated[bool, Option("--no-instances", help="Skip the checks that create instances")] = False,
    no_expiry: Annotated[bool, Option("--no-expiry", help="Do not wait for a claim to expire")] = False,
    timeout: Annotated[int | None, duration_option("The time limit of each wait; default: 2min", wait_time)] = None,
) -> None:
    """Test claims on this cluster, in temporary namespaces. Uses real capacity."""
    from fleet.loadtest.exercise.run import exercise as run

    raise Exit(run(cli, instances=not no_instances, expiry=not no_expiry, timeout=timeout or 120))
