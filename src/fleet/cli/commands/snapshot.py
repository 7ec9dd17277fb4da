"""`fleet snapshot`."""

import math
from pathlib import Path
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli import completion
from fleet.cli.commands.instance import Instance, instance_path
from fleet.cli.flags import CommandGroup
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.progress import StatusLine
from fleet.cli.session import CliContext
from fleet.cli.waiting import WaitOptions, wait_for
from fleet.client import UnexpectedResponse
from fleet.client.errors import reason
from fleet.client.routes import segment

app = CommandGroup()
COLUMNS: Final = ("name", "namespace", "instance_name", "state", "disk_gb", "size_mb", "rotating", "taken_at")
Snapshot = Annotated[str, Argument(help="A name or a uuid", autocompletion=completion.snapshots)]
Namespace = Annotated[str | None, Option(help="Only in this namespace")]


@app.command()
def create(
    cli: CliContext,
    instance: Instance,
    waiting: WaitOptions,
    name: Annotated[str | None, Option(help="Default: the instance's name and the time")] = None,
) -> None:
    """Copy an instance's disk to the control plane. The guest keeps running."""
    accepted = cli.api.request("POST", f"{instance_path(instance)}/snapshots", {"name": name})
    if not waiting.wait:
        cli.output.record(accepted)
        return
    wait_for(cli, instance, accepted | {"uuid": accepted["instance_uuid"]}, waiting.for_a_disk())
    cli.output.record(_get(cli, accepted["uuid"]))


@app.command("list")
def list_snapshots(
    cli: CliContext,
    instance: Annotated[str | None, completion.instance_option("Only of this instance, even if it is deleted")] = None,
    namespace: Namespace = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List snapshots, newest first. Later scheduled snapshots replace those that are `rotating`."""
    snapshots = cli.api.get_all("/snapshots", limit=limit, instance=instance, namespace=namespace)
    if not cli.output.is_json:
        snapshots = [snapshot | {"size_mb": math.ceil(snapshot["size_bytes"] / 1024**2)} for snapshot in snapshots]
    cli.output.listing(snapshots, COLUMNS, title="snapshots")


@app.command()
def show(cli: CliContext, snapshot: Snapshot, namespace: Namespace = None) -> None:
    """Show a snapshot with its size and digest."""
    cli.output.record(_get(cli, snapshot, namespace))


@app.command()
def delete(cli: CliContext, snapshot: Snapshot, namespace: Namespace = None) -> None:
    """Delete a snapshot. Disks that were made from it do not need it."""
    found = _get(cli, snapshot, namespace)
    cli.api.request("DELETE", f"/snapshots/{found['uuid']}")
    if cli.output.is_human:
        cli.output.text(f"snapshot {found['name']} is deleted")
    else:
        cli.output.record(found | {"state": "deleted"})


@app.command()
def export(
    cli: CliContext,
    snapshot: Snapshot,
    file: Annotated[Path, Argument(help="The qcow2 file to write")],
    namespace: Namespace = None,
    force: Annotated[bool, Option("--force", help="Replace the file if it exists")] = False,
) -> None:
    """Download a snapshot as a qcow2 file. The file appears only if its SHA-256 is right."""
    target = file.expanduser()
    if target.exists() and not target.is_file():
        raise Misused(f"{target} is not a regular file", "give the name of the file to write, such as disk.qcow2")
    if target.exists() and not force:
        raise Misused(f"{target} exists", "--force replaces it")
    found = cli.api.snapshots.get(snapshot, namespace=namespace)

    def show(received_bytes: int) -> None:
        status.show(f"downloading {found.name}: {received_bytes * 100 // max(1, found.size_bytes)} %")

    try:
        with StatusLine(cli.output) as status:
            cli.api.snapshots.export(found, target, show)
    except OSError as error:
        raise CliRefusal({"code": "failed", "detail": f"{target} cannot be written: {reason(error)}"}) from None
    except UnexpectedResponse as error:
        raise CliRefusal({"code": "failed", "detail": error.message}) from None
    cli.output.record({"file": str(target), "size_bytes": found.size_bytes, "sha256": found.sha256})


def _get(cli: CliContext, snapshot: str, namespace: str | None = None) -> Any:
    return cli.api.get(f"/snapshots/{segment(snapshot)}", namespace=namespace)
