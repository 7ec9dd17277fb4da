"""`fleet namespace`."""

import contextlib
from contextlib import suppress
from typing import Annotated

from typer import Argument

from fleet.cli.capacity.quota_text import print_quota
from fleet.cli.capacity.resource_option import resource_limits_of
from fleet.cli.instances.rate_options import RateOptions
from fleet.cli.monitoring.event_text import EventOptions, show_events
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import warn
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext
from fleet.client import ApiError, NotFound
from fleet.client.routes import segment
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS

app = CommandGroup()
Namespace = Annotated[str, Argument(help="The namespace")]


def namespace_path(name: str) -> str:
    return f"/auth/namespaces/{segment(name)}"


@app.command("list")
def list_namespaces(cli: CliContext, order: SortOptions) -> None:
    """List the namespaces that you may see."""
    namespaces = order.ordered(cli.output, cli.api.get_all("/auth/namespaces"), ["name"])
    cli.output.listing(namespaces, ("name", "created_at"), title="namespaces")


@app.command()
def create(cli: CliContext, name: Namespace) -> None:
    """Create a namespace."""
    namespace = cli.api.request("POST", "/auth/namespaces", {"name": name})
    if not cli.output.is_json:  # a new namespace has no use and no limits
        namespace = {field: namespace[field] for field in ("name", "created_at")}
    cli.output.record(namespace)


@app.command()
def show(cli: CliContext, name: Namespace) -> None:
    """Show a namespace with its use and the limits of its claim and quota. A tenant can read its own."""
    namespace = cli.api.get(namespace_path(name))
    if not cli.output.is_human:
        cli.output.record(namespace)
        return
    claim = "none"
    if namespace["claim_enforcement"]:
        expiry = namespace["claim_expires_at"]
        claim = f"{namespace['claim_enforcement']}, {f'expires at {expiry}' if expiry else 'never expires'}"
    cli.output.record({"name": namespace["name"], "created_at": namespace["created_at"], "claim": claim})
    rows = []
    for dimension in CLUSTER_DIMENSIONS:
        limit = namespace[f"limit_{dimension}"]
        used = namespace[f"used_{dimension}"]
        left = None if limit is None else max(0, limit - used)
        rows.append({"dimension": dimension, "limit": limit, "used": used, "left": left})
    for dimension, used, limit in resource_limits_of(namespace):
        rows.append({"dimension": dimension, "limit": limit, "used": used, "left": max(0, limit - used)})
    cli.output.text()
    cli.output.listing(rows, ("dimension", "limit", "used", "left"))
    with suppress(NotFound):
        quota = cli.api.get(f"{namespace_path(name)}/quota")
        cli.output.text()
        print_quota(cli.output, quota)


@app.command()
def ceilings(cli: CliContext, name: Namespace, options: RateOptions) -> None:
    """Show or change (admin) the rate limits that its new guests get. Existing guests keep theirs."""
    path = f"{namespace_path(name)}/ceilings"
    changes = options.rate_fields()
    answer = cli.api.request("PATCH", path, changes) if changes else cli.api.get(path)
    for warning in answer["warnings"]:
        warn(warning)
    if cli.output.is_human:
        answer = {field: ceiling or "none" for field, ceiling in answer.items() if field != "warnings"}
    cli.output.record(answer)


@app.command()
def delete(cli: CliContext, name: Namespace) -> None:
    """Delete a namespace without instances, and revoke its keys and tokens. Its claim is released after a delay."""
    message = f"namespace {name} is deleted"
    # Read the claim first, so that nothing can fail after the deletion. The deletion itself reports a refusal.
    with contextlib.suppress(ApiError):
        for claim in cli.api.get_all(f"{namespace_path(name)}/claims") if cli.output.is_human else ():
            if claim["coverage_state"] == "active":
                delay = cli.api.get("/admin/config/CLEANER_DELAY_SECONDS")["value"]
                message += (
                    f"\nits claim keeps {claim['limit_cpus']} vCPUs, {claim['limit_memory_mb']} MiB of memory and "
                    f"{claim['limit_disk_gb']} GiB of disk for {delay} s more (CLEANER_DELAY_SECONDS), "
                    f"or until it expires; to release it now: fleet claim delete {name} {claim['uuid']}"
                )
    cli.api.request("DELETE", namespace_path(name))
    cli.output.text(message)


@app.command()
def events(cli: CliContext, name: Namespace, options: EventOptions) -> None:
    """Show the last 1000 events of a namespace."""
    show_events(cli, namespace_path(name), options)
