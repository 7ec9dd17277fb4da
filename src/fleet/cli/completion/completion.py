"""Tab completion through typer. This path must not import pydantic, numpy or SQLAlchemy."""

from pathlib import Path
from typing import Any

import typer

from fleet.cli.completion import candidates
from fleet.cli.parsing.global_options import is_given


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
    root = ctx.find_root()
    options = root.params
    return candidates.names(
        path,
        incomplete,
        url=options["url"] if is_given(root, "url") else None,
        namespace=options["namespace"] if is_given(root, "namespace") else None,
        key_file=Path(options["key_file"]).expanduser() if options["key_file"] else None,
        ca_file=options["ca_file"],
    )
