"""`--dry-run` for a route that takes `?dry_run=true`, whose dry run answers only with warnings."""

from typing import Annotated, Any

from typer import Option

from fleet.cli.parsing.dry_run import require_dry_run
from fleet.cli.printing.output import warn
from fleet.cli.session import CliContext

DryRun = Annotated[bool, Option("--dry-run", help="Only run the checks, and show the warnings")]


def send_or_rehearse(
    cli: CliContext, method: str, path: str, body: Any = None, *, dry_run: bool, exit_code: bool, **query: Any
) -> dict[str, Any] | None:
    """Return the answer, or None after a dry run."""
    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    answer: dict[str, Any] = cli.api.request(method, path, body, query={**query, "dry_run": dry_run or None})
    if not dry_run:
        return answer
    if cli.output.is_json:
        cli.output.json(answer)
    for warning in answer["warnings"]:
        warn(warning)
    cli.output.text("it would be accepted; a dry run changes nothing")
    return None
