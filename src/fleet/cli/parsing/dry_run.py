"""`--exit-code`, which every command with a dry run has."""

from typing import Annotated

from typer import Option

from fleet.cli.outcome import Misused

ExitCode = Annotated[bool, Option("--exit-code", help="In a dry run, exit with 1 if it or a part of it is refused")]


def require_dry_run(*, exit_code: bool, dry_run: bool) -> None:
    """`--exit-code` asks for a verdict, so the command must not act."""
    if exit_code and not dry_run:
        raise Misused("--exit-code requires --dry-run")
