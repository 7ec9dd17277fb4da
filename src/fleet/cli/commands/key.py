"""`fleet key`."""

from typing import Annotated, Any

from typer import Argument, Option

from fleet.cli.commands.namespace import Namespace, namespace_path
from fleet.cli.parsing.dry_run import ExitCode, require_dry_run
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.parsing.tag_limit import TagLimitOption, only_tag
from fleet.cli.printing.output import note, warn
from fleet.cli.printing.secret_text import Bare, print_secret
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext
from fleet.client.routes import segment, with_query, without_none

app = CommandGroup()
KeyName = Annotated[str, Argument(help="The key's name")]
ExpiresIn = Annotated[int | None, duration_option("The key's lifetime from now, such as 90d")]
Grace = Annotated[int | None, duration_option("How long the old secret stays valid; default: not at all")]

HUMAN_COLUMNS = ("name", "role", "tag", "state", "made_by", "created_at", "expires_at", "former_ends_at")
# Scripts read these by their position.
COLUMNS = ("name", "state", "created_at", "expires_at", "former_ends_at", "read_only", "role", "tag", "made_by")


def _key_path(namespace: str, name: str) -> str:
    return f"{namespace_path(namespace)}/keys/{segment(name)}"


@app.command("list")
def list_keys(cli: CliContext, namespace: Namespace, order: SortOptions) -> None:
    """List a namespace's keys with their roles and makers. Expired keys are removed after a week."""
    keys = order.ordered(cli.output, cli.api.get_all(f"{namespace_path(namespace)}/keys"), ["name"])
    if not cli.output.is_human:
        cli.output.listing(keys, COLUMNS, title="keys")
        return
    rows = [{**key, "made_by": f"{key['made_by']} (deleted)"} if key["maker_deleted"] else key for key in keys]
    cli.output.listing(rows, HUMAN_COLUMNS, title="keys")


@app.command()
def create(
    cli: CliContext,
    namespace: Namespace,
    name: KeyName,
    *,
    role: Annotated[str | None, Option(help="viewer, operator or owner; default: owner")] = None,
    tag: TagLimitOption = None,
    expires_in: ExpiresIn = None,
    read_only: Annotated[bool, Option("--read-only", help="The same as --role viewer")] = False,
    bare: Bare = False,
) -> None:
    """Create a key. Its secret is shown only once."""
    rights = without_none(role=role, tag=only_tag(tag), read_only=read_only or None)
    body = without_none(name=name, expires_in_seconds=expires_in) | rights
    _print_new_key(cli, cli.api.request("POST", f"{namespace_path(namespace)}/keys", body), bare=bare)


@app.command()
def rotate(
    cli: CliContext,
    namespace: Namespace,
    name: KeyName,
    grace: Grace = None,
    expires_in: ExpiresIn = None,
    bare: Bare = False,
) -> None:
    """Give a key a new secret, shown only once. You become its maker. Its lifetime restarts, or is --expires-in."""
    body = without_none(grace_seconds=grace, expires_in_seconds=expires_in)
    _print_new_key(cli, cli.api.request("POST", f"{_key_path(namespace, name)}/rotate", body), bare=bare)


def _print_new_key(cli: CliContext, key: dict[str, Any], *, bare: bool) -> None:
    for warning in key.get("warnings", ()):
        warn(warning)
    if cli.output.is_human:
        key = {field: value for field, value in key.items() if field not in {"warnings", "maker_deleted"}}
    print_secret(cli.output, key, "key", bare=bare)


@app.command()
def delete(
    cli: CliContext,
    namespace: Namespace,
    name: KeyName,
    *,
    with_descendants: Annotated[
        bool, Option("--with-descendants", help="Also delete the keys that it has made, and those that they have made")
    ] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Only name the keys and node tokens that it has made")] = False,
    exit_code: ExitCode = False,
) -> None:
    """Delete a key, and name the keys that it has made. Its tokens are invalid everywhere when the command returns."""
    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    query = {"report": True, "with_descendants": with_descendants, "dry_run": dry_run}
    answer = cli.api.request("DELETE", with_query(_key_path(namespace, name), query))
    if cli.output.is_json:
        cli.output.json(answer)
    cli.output.text(f"key {name} of {namespace} {'would be' if dry_run else 'is'} deleted")
    for warning in answer["warnings"]:
        warn(warning)
    if dry_run:
        note("a dry run changes nothing")
