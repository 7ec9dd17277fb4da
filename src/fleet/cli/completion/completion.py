"""Tab completion through typer. This path must not import pydantic, numpy or SQLAlchemy."""

from pathlib import Path
from typing import Any

import typer

from fleet.cli.completion import candidates


def nodes(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/nodes", incomplete)


def instances(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/instances", incomplete)


def snapshots(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/snapshots", incomplete)


def networks(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/networks", incomplete)


def images(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/images", incomplete)


def pools(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/storage-pools", incomplete)


def node_option(description: str) -> Any:
    return typer.Option("--node", "--host", metavar="NODE", help=description, autocompletion=nodes)


def instance_option(description: str) -> Any:
    return typer.Option(metavar="NAME|UUID", help=description, autocompletion=instances)


def _names(ctx: typer.Context, path: str, incomplete: str) -> list[str]:
    options = ctx.find_root().params
    return candidates.names(
        path,
        incomplete,
        url=options["url"],
        namespace=options["namespace"],
        key_file=Path(options["key_file"]).expanduser() if options["key_file"] else None,
        ca_file=options["ca_file"],
    )
