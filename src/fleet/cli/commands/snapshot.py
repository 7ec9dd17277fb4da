"""`fleet snapshot`."""

import math
from pathlib import Path
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.commands import snapshot_exception, snapshot_policy
from fleet.cli.completion import completion
from fleet.cli.instances.data_loss import Yes, must_ask
from fleet.cli.instances.instance_history import minute_text
from fleet.cli.instances.names import find_snapshot, instance_path, name_as_typed, split
from fleet.cli.instances.several_results import Failure, print_results
from fleet.cli.instances.tag_selection import Tagged, TagOptions
from fleet.cli.operations.progress import StatusLine
from fleet.cli.operations.waiting import WaitOptions, wait_for
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.parsing import sizes
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import note, warn
from fleet.cli.printing.question import confirm_loss
from fleet.cli.printing.refusal_text import REFUSALS
from fleet.cli.printing.sorting import BY_NAME, SortOptions
from fleet.cli.session import CliContext
from fleet.cli.snapshots import snapshot_verification
from fleet.client import UnexpectedResponse
from fleet.client.errors import reason
from fleet.client.snapshots import ROOT, ImportOptions, disk_of
from fleet.model.image import Firmware
from fleet.names import qualified

app = CommandGroup()
app.add_typer(snapshot_policy.app, name="policy", help="Take snapshots of all instances, in a nightly window.")
app.add_typer(snapshot_exception.app, name="exception", help="Decide on what is weaker than the cluster's policy.")
COLUMNS: Final = (
    "name",
    "namespace",
    "instance_name",
    "state",
    "disk_gb",
    "size_mb",
    "rotating",
    "taken_at",
    "added_mb",
    "spoiled",
)
BRIEF_COLUMNS: Final = ("name", "instance", "state", "size_mb", "taken_at")
Snapshot = Annotated[str, Argument(help="[NAMESPACE/]NAME, or a uuid", autocompletion=completion.snapshots)]
Namespace = Annotated[str | None, Option(help="Only in this namespace")]


@app.command()
def create(
    cli: CliContext,
    *,
    instance: Annotated[
        str | None, Argument(help="[NAMESPACE/]NAME, or a uuid", autocompletion=completion.instances)
    ] = None,
    tags: TagOptions,
    waiting: WaitOptions,
    name: Annotated[
        str | None, Option(help="Default: the instance's name and the time. With --tag, each is INSTANCE-NAME")
    ] = None,
) -> None:
    """Copy an instance's disks to the control plane. The guest keeps running."""
    tagged = tags.select(cli, has_names=instance is not None)
    if instance is None:
        _create_each(cli, tagged, waiting, name)
        return
    accepted = cli.api.request("POST", f"{instance_path(cli, instance)}/snapshots", {"name": name})
    if not waiting.wait:
        cli.output.record(accepted)
        return
    wait_for(cli, instance, accepted | {"uuid": accepted["instance_uuid"]}, waiting.for_a_disk())
    snapshot = find_snapshot(cli, accepted["uuid"], None)
    _show(cli, snapshot)
    _warn_of_failed_freeze(snapshot)


def _warn_of_failed_freeze(snapshot: dict[str, Any]) -> None:
    if snapshot["freeze_problem"]:
        cause = snapshot["freeze_problem"]
        warn(f"snapshot {snapshot['name']} has the disks as after a power cut, because the freeze failed: {cause}")


def _create_each(cli: CliContext, tagged: Tagged, waiting: WaitOptions, suffix: str | None) -> None:
    """Request all before the first wait, so that they are taken close together. A refusal does not stop the others."""
    snapshots = {}
    errors: dict[str, Failure] = {}
    for label, instance in tagged.items():
        body = {"name": suffix and f"{label}-{suffix}"}
        try:
            snapshots[label] = cli.api.request("POST", f"/instances/{instance['uuid']}/snapshots", body)
        except REFUSALS as error:
            errors[label] = error
    for label, snapshot in snapshots.items() if waiting.wait else ():
        try:
            wait_for(cli, label, snapshot | {"uuid": snapshot["instance_uuid"]}, waiting.for_a_disk())
            snapshot.update(find_snapshot(cli, snapshot["uuid"], None))
            _warn_of_failed_freeze(snapshot)
        except REFUSALS as error:
            errors[label] = error
    print_results(cli.output, snapshots, errors, ("name", "uuid", "state", "operation_id"))


@app.command("list")
def list_snapshots(
    cli: CliContext,
    order: SortOptions,
    instance: Annotated[str | None, completion.instance_option("Only of this instance, even if it is deleted")] = None,
    namespace: Namespace = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List snapshots by name; in a pipe, newest first. Later scheduled snapshots replace those that are `rotating`.

    `size_mb` counts all files that a snapshot needs; --verbose adds `added_mb`, which counts only its own.
    Damage makes a snapshot `spoiled`. Only the admin deletes one that is `required` by the cluster's policy.
    """
    if instance is not None:
        namespace, instance = split(instance, namespace)
    snapshots = cli.api.get_all("/snapshots", limit=order.rows_to_read(limit), instance=instance, namespace=namespace)
    if not cli.output.is_json:
        snapshots = [snapshot | _sizes_mb(snapshot) for snapshot in snapshots]
    if cli.output.is_brief:
        snapshots = [_brief_row(cli, snapshot) for snapshot in snapshots]
    snapshots = order.ordered(cli.output, snapshots, BY_NAME)[:limit]
    cli.output.listing(snapshots, BRIEF_COLUMNS if cli.output.is_brief else COLUMNS, title="snapshots")


def _brief_row(cli: CliContext, snapshot: dict[str, Any]) -> dict[str, Any]:
    marks = [mark for mark in ("rotating", "required", "spoiled") if snapshot.get(mark)]
    if snapshot["expires_at"]:
        marks.append(f"expires {minute_text(snapshot['expires_at'])}")
    return snapshot | {
        "name": name_as_typed(cli, snapshot["namespace"], snapshot["name"]),
        "instance": snapshot["instance_name"],
        "state": ", ".join([snapshot["state"], *marks]),
    }


@app.command()
def show(cli: CliContext, snapshot: Snapshot, namespace: Namespace = None) -> None:
    """Show a snapshot with its disks and their digests."""
    _show(cli, find_snapshot(cli, snapshot, namespace))


@app.command()
def verify(
    cli: CliContext,
    snapshot: Annotated[
        str | None, Argument(help="[NAMESPACE/]NAME, or a uuid; default: all", autocompletion=completion.snapshots)
    ] = None,
    *,
    instance: Annotated[str | None, completion.instance_option("All of this instance, even if it is deleted")] = None,
    namespace: Namespace = None,
    wait: Annotated[bool, Option("--wait/--no-wait", help="Wait for the result")] = True,
) -> None:
    """Read and check the stored files of snapshots now. Exits 1 if damage spoils a snapshot."""
    if snapshot is not None and instance is not None:
        raise Misused("a snapshot cannot be combined with --instance")
    if instance is not None:
        namespace, instance = split(instance, namespace)
    if snapshot is None:
        listed = cli.api.snapshots.list(instance=instance, namespace=namespace)
        uuids = [found.uuid for found in listed if found.state == "ready"]
        if instance is not None and not uuids:
            raise CliRefusal({"code": "not_found", "detail": f"instance {instance} has no snapshot to verify"})
    else:
        uuids = [find_snapshot(cli, snapshot, namespace)["uuid"]]
    snapshot_verification.run(cli, uuids, wait=wait)


@app.command()
def delete(cli: CliContext, snapshot: Snapshot, namespace: Namespace = None, yes: Yes = False) -> None:
    """Delete a snapshot, or cancel its import. Disks that were made from it do not need it.

    Files that later snapshots build on stay in the store, and count against the limits.
    """
    found = find_snapshot(cli, snapshot, namespace)
    if must_ask(yes=yes):
        confirm_loss(f"this destroys snapshot {qualified(found['namespace'], found['name'])}", "Delete it?")
    cli.api.request("DELETE", f"/snapshots/{found['uuid']}")
    if cli.output.is_human:
        cli.output.text(f"snapshot {found['name']} is deleted")
    else:
        cli.output.record(found | {"state": "deleted"})
    if cli.output.is_human and found.get("needed_by_others"):
        note("its files stay, and count against the limits, while later snapshots or an off-site run need them")


@app.command()
def export(
    cli: CliContext,
    snapshot: Snapshot,
    file: Annotated[Path, Argument(help="The qcow2 file to write")],
    *,
    namespace: Namespace = None,
    disk: Annotated[list[str] | None, Option(metavar="NAME", help="The disk to download; default: root")] = None,
    force: Annotated[bool, Option("--force", help="Replace the file if it exists")] = False,
) -> None:
    """Download one disk of a snapshot as a whole qcow2 file. The file appears only once it is checked."""
    disk_name, *further_names = disk or [ROOT]  # a list, because typer would silently keep only the last name
    if further_names:
        raise Misused("--disk is given more than once, but a file holds one disk", "export each disk to its own file")
    target = file.expanduser()
    if target.exists() and not target.is_file():
        raise Misused(f"{target} is not a regular file", "give the name of the file to write, such as disk.qcow2")
    if target.exists() and not force:
        raise Misused(f"{target} exists", "--force replaces it")
    found = cli.api.snapshots.get(find_snapshot(cli, snapshot, namespace)["uuid"])
    chosen = disk_of(found, disk_name)
    if not disk and len(found.disks) > 1:
        others = ", ".join(other.name for other in found.disks[1:])
        note(f"this is only the root disk; --disk NAME exports the others: {others}")

    def show(received_bytes: int) -> None:
        status.show(f"downloading {found.name}: {received_bytes * 100 // max(1, chosen.size_bytes)} %")

    try:
        with StatusLine(cli.output) as status:
            exported = cli.api.snapshots.export(found, target, show, disk=chosen.name)
    except OSError as error:
        raise CliRefusal({"code": "failed", "detail": f"{target} cannot be written: {reason(error)}"}) from None
    except UnexpectedResponse as error:
        raise CliRefusal({"code": "failed", "detail": error.message}) from None
    cli.output.record(
        {"file": str(target), "disk": chosen.name, "size_bytes": exported.size_bytes, "sha256": exported.sha256}
    )


@app.command("import")
def import_snapshot(
    cli: CliContext,
    name: Annotated[str, Argument(help="The new snapshot's name")],
    root_file: Annotated[Path, Argument(help="The disk that the guest boots from: a file or a block device")],
    *,
    data_disk: Annotated[list[str] | None, Option(metavar="NAME=FILE", help="A further disk; repeatable")] = None,
    firmware: Annotated[
        Firmware | None,
        Option(case_sensitive=False, help="Default: uefi on arm64 and without a boot loader for BIOS, else bios"),
    ] = None,
    arch: Annotated[str, Option(help="amd64 or arm64; default: from the boot loader or file name, else amd64")] = "",
    cpus: Annotated[int | None, Option(help="The default for a create from it; default: 1")] = None,
    memory: Annotated[
        int | None, Option(parser=sizes.memory_mb, metavar="SIZE", help="The default for a create from it; default: 2G")
    ] = None,
    namespace: Annotated[str | None, Option(help="Default: your own")] = None,
    work_dir: Annotated[Path | None, Option(help="For the converted files; default: TMPDIR, else /var/tmp")] = None,
) -> None:
    """Make a snapshot of a stopped guest's disks: qcow2, raw, VMDK, VHD, VHDX or VDI. This needs qemu-img."""
    from fleet.cli.disk_import import run  # it loads pydantic, without which commands start faster
    from fleet.storage.formats.image_file import BadImage

    namespace, name = split(name, namespace)
    files = run.parse_files(root_file, data_disk or [])
    options = ImportOptions(
        namespace=namespace,
        cpus=cpus,
        memory_mb=memory,
        arch=arch or None,
        firmware=firmware,
    )
    warnings = []

    def warn_at_once(warning: str) -> None:
        warn(warning)
        warnings.append(warning)

    try:
        imported = run.import_files(cli.api.snapshots, name, files, options, work_dir, warn_at_once)
    except BadImage as error:
        raise Misused(str(error)) from None
    _show(cli, imported.raw | {"warnings": warnings} if warnings and cli.output.is_json else imported.raw)
    if cli.output.is_human:
        in_namespace = f" --namespace {namespace}" if namespace else ""
        note(f"start it with: fleet instance create {name} --snapshot {name}{in_namespace} --wait")


app.command()(snapshot_policy.coverage)


def _sizes_mb(snapshot: dict[str, Any]) -> dict[str, int]:
    return {
        "size_mb": math.ceil(snapshot["chain_bytes"] / 1024**2),
        "added_mb": math.ceil(snapshot["stored_bytes"] / 1024**2),
    }


def _show(cli: CliContext, snapshot: dict[str, Any]) -> None:
    if not cli.output.is_human:
        cli.output.record(snapshot)
        return
    hidden = {"disks", "left_out", "damaged_files"}
    hidden |= {name for name in ("freeze_problem", "expires_at") if not snapshot[name]}
    if snapshot["imported"]:
        hidden |= {"instance_uuid", "instance_name", "operation_id"}
    fields = {name: value for name, value in snapshot.items() if name not in hidden}
    for disk in [*snapshot["disks"][1:], *snapshot["left_out"]]:
        content = f"{disk['size_bytes']} bytes, sha256 {disk['sha256'] or '-'}" if "sha256" in disk else "left out"
        # An imported disk has never been in a pool: the create chooses its pool.
        place = "" if snapshot["imported"] else f" in pool {disk['pool']}"
        fields[f"disk {disk['name']}"] = f"{disk['size_gb']} GiB{place}, {content}"
    if snapshot["damaged_files"]:
        fields["damage"] = snapshot_verification.damage_in_words(snapshot)
    cli.output.record(fields)
