"""`fleet snapshot`."""

import hashlib
import math
import os
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli import completion
from fleet.cli.commands.instance import Instance, instance_path
from fleet.cli.flags import CommandGroup
from fleet.cli.outcome import CliRefusal, Misused, reason
from fleet.cli.progress import StatusLine
from fleet.cli.session import CliContext, segment
from fleet.cli.waiting import WaitOptions, wait_for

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
    accepted = cli.create(f"{instance_path(instance)}/snapshots", {"name": name})
    if not waiting.wait:
        cli.output.record(accepted)
        return
    wait_for(cli, instance, accepted | {"uuid": accepted["instance_uuid"]}, waiting.for_a_disk())
    cli.output.record(_get(cli, accepted["uuid"]))


@app.command("list")
def list_snapshots(
    cli: CliContext,
    instance: Annotated[str | None, completion.instance_option("Only of this instance")] = None,
    namespace: Namespace = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List snapshots, newest first. Later scheduled snapshots replace those that are `rotating`."""
    snapshots = cli.pages("/snapshots", limit=limit, instance=instance, namespace=namespace)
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
    cli.call("DELETE", f"/snapshots/{found['uuid']}")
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
    found = _get(cli, snapshot, namespace)
    try:
        with tempfile.TemporaryDirectory(dir=target.parent, prefix=f".{target.name}.") as folder:
            draft = Path(folder, "disk")
            _download(cli, found, draft)
            draft.replace(target)
    except OSError as error:
        raise CliRefusal({"code": "failed", "detail": f"{target} cannot be written: {reason(error)}"}) from None
    cli.output.record({"file": str(target), "size_bytes": found["size_bytes"], "sha256": found["sha256"]})


def _download(cli: CliContext, snapshot: Mapping[str, Any], path: Path) -> None:
    digest = hashlib.sha256()
    path.touch(mode=0o600)  # a disk holds its guest's secrets
    with path.open("wb") as file, StatusLine(cli.output) as status:

        def write(chunk: bytes) -> None:
            file.write(chunk)
            digest.update(chunk)
            status.show(f"downloading {snapshot['name']}: {file.tell() * 100 // max(1, snapshot['size_bytes'])} %")

        cli.download(f"/snapshots/{snapshot['uuid']}/disk", write)
        file.flush()
        os.fsync(file.fileno())
    if digest.hexdigest() != snapshot["sha256"]:
        problem = f"its SHA-256 is {digest.hexdigest()}, not {snapshot['sha256']}"
        raise CliRefusal({"code": "failed", "detail": f"snapshot {snapshot['name']} is damaged: {problem}"})


def _get(cli: CliContext, snapshot: str, namespace: str | None = None) -> Any:
    return cli.get(f"/snapshots/{segment(snapshot)}", namespace=namespace)
