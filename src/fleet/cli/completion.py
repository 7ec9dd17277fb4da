"""Tab completion. Each Tab press starts a process, so this path must not import pydantic, numpy or SQLAlchemy."""

import os
import pkgutil
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import typer

from fleet.cli.api_client import Unexpected, Unreachable
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.output import Output, OutputFormat
from fleet.cli.session import CliContext

TIMEOUT_SECONDS: Final = 2
ITEMS_MAX: Final = 1000


class _NoRetries(CliContext):
    def sleep(self, seconds: float) -> None:
        raise Unreachable


def nodes(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/nodes")


def instances(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/instances")


def snapshots(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/snapshots")


def strategies() -> list[str]:
    """List the strategies that are installed on this machine, without importing them."""
    from importlib.metadata import entry_points

    from fleet.placement import strategies as package

    modules = pkgutil.iter_modules(package.__path__)
    built_in = [module.name.replace("_", "-") for module in modules if not module.name.startswith("_")]
    return sorted({*built_in, *entry_points(group="fleet.strategies").names})


def node_option(description: str) -> Any:
    return typer.Option("--node", "--host", metavar="NODE", help=description, autocompletion=nodes)


def instance_option(description: str) -> Any:
    return typer.Option(metavar="NAME|UUID", help=description, autocompletion=instances)


def _names(ctx: typer.Context, path: str) -> list[str]:
    """Return no names on failure: a message would garble the line that the user is typing."""
    options = ctx.find_root().params
    key_file = Path(options["key_file"]).expanduser() if options["key_file"] else None
    cli = _NoRetries(
        Output(OutputFormat.SIMPLE), options["url"].rstrip("/"), options["namespace"], key_file, os.environ
    )
    with closing(cli), suppress(Misused, CliRefusal, Unexpected, Unreachable):
        cli.caller().set_timeout(TIMEOUT_SECONDS)
        return sorted({item["name"] for item in cli.pages(path, limit=ITEMS_MAX)})
    return []
