"""Tab completion. Each Tab press starts a process, so this path must not import pydantic, numpy or SQLAlchemy."""

import pkgutil
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import typer

from fleet.client import ClientError

TIMEOUT_SECONDS: Final = 2
ITEMS_MAX: Final = 1000


def nodes(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/nodes")


def instances(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/instances", with_namespace="/" in incomplete)


def snapshots(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/snapshots", with_namespace="/" in incomplete)


def networks(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/networks")


def images(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/images")


def pools(ctx: typer.Context, incomplete: str) -> list[str]:
    return _names(ctx, "/storage-pools")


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


def _names(ctx: typer.Context, path: str, *, with_namespace: bool = False) -> list[str]:
    """Return no names on failure: a message would garble the line that the user is typing."""
    from fleet.client.session import Session

    options = ctx.find_root().params
    key_file = Path(options["key_file"]).expanduser() if options["key_file"] else None
    with (
        suppress(ClientError),
        Session.from_env(
            url=options["url"],
            namespace=options["namespace"],
            key_file=key_file,
            ca_file=options["ca_file"],
            cache_token=True,
            timeout=TIMEOUT_SECONDS,
            retries=False,
        ) as session,
    ):
        form = "{namespace}/{name}" if with_namespace else "{name}"
        return sorted({form.format_map(item) for item in session.iterate(path, limit=ITEMS_MAX)})
    return []
