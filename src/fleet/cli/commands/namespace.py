"""`fleet namespace` and `fleet key`."""

import contextlib
from contextlib import suppress
from typing import Annotated

from typer import Argument, Option

from fleet.cli.capacity.quota_text import print_quota
from fleet.cli.capacity.resource_option import resource_limits_of
from fleet.cli.instances.rate_options import RateOptions
from fleet.cli.monitoring.event_text import EventOptions, show_events
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import warn
from fleet.cli.printing.secret_text import Bare, print_secret
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext
from fleet.client import ApiError, NotFound
from fleet.client.routes import segment, without_none
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS

app = CommandGroup()
keys = CommandGroup()
Namespace = Annotated[str, Argument(help="The namespace")]
KeyName = Annotated[str, Argument(help="The key's name")]
ExpiresIn = Annotated[int | None, duration_option("The key's lifetime from now, such as 90d")]
Grace = Annotated[int | None, duration_option("How long the old secret stays valid; default: not at all")]
ReadOnly = Annotated[bool, Option("--read-only", help="It changes nothing, and reads no user data, consoles or disks")]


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


@keys.command("list")
def list_keys(cli: CliContext, namespace: Namespace, order: SortOptions) -> None:
    """List a namespace's keys without their secrets. Expired keys are removed after a week."""
    columns = ("name", "state", "created_at", "expires_at", "former_ends_at", "read_only")
    found = cli.api.get_all(f"{namespace_path(namespace)}/keys")
    cli.output.listing(order.ordered(cli.output, found, ["name"]), columns, title="keys")


@keys.command("create")
def create_key(
    cli: CliContext,
    namespace: Namespace,
    name: KeyName,
    expires_in: ExpiresIn = None,
    read_only: ReadOnly = False,
    bare: Bare = False,
) -> None:
    """Create a key. Its secret is shown only once."""
    body = without_none(name=name, expires_in_seconds=expires_in, read_only=read_only)
    print_secret(cli.output, cli.api.request("POST", f"{namespace_path(namespace)}/keys", body), "key", bare=bare)


@keys.command()
def rotate(
    cli: CliContext,
    namespace: Namespace,
    name: KeyName,
    grace: Grace = None,
    expires_in: ExpiresIn = None,
    bare: Bare = False,
) -> None:
    """Give a key a new secret, shown only once. Its lifetime restarts, or becomes --expires-in."""
    body = without_none(grace_seconds=grace, expires_in_seconds=expires_in)
    rotated = cli.api.request("POST", f"{namespace_path(namespace)}/keys/{segment(name)}/rotate", body)
    print_secret(cli.output, rotated, "key", bare=bare)


@keys.command("delete")
def delete_key(cli: CliContext, namespace: Namespace, name: KeyName) -> None:
    """Delete a key. The key and its tokens are invalid everywhere when the command returns."""
    cli.api.request("DELETE", f"{namespace_path(namespace)}/keys/{segment(name)}")
    cli.output.text(f"key {name} of {namespace} is deleted")
