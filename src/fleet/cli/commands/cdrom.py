"""`fleet instance cdrom`."""

from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

from typer import Argument, Option

from fleet.cli.commands.disk import InstanceName
from fleet.cli.completion import completion
from fleet.cli.instances.names import resolve_instance
from fleet.cli.operations.waiting import WaitOptions, wait_for
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import warn
from fleet.cli.session import CliContext

if TYPE_CHECKING:  # completion loads this module
    from fleet.client import Accepted

app = CommandGroup()
Drive = Annotated[int, Option(metavar="1|2", help="A guest boots from drive 1")]


class BootDevice(StrEnum):
    DISK = "disk"
    CDROM = "cdrom"


@app.command()
def insert(
    cli: CliContext,
    instance: InstanceName,
    image: Annotated[str, Argument(help="A registered ISO", autocompletion=completion.images)],
    *,
    drive: Drive = 1,
    waiting: WaitOptions,
) -> None:
    """Put an ISO into a drive, in place of its CD-ROM. A guest without drives gets them at its next start."""
    change = cli.api.instances.insert_cdrom(resolve_instance(cli, instance), image, drive=drive)
    _follow(cli, instance, change, waiting.for_a_disk())
    if not cli.output.is_human:
        cli.output.record(change.raw)
    elif not waiting.wait:
        for warning in change.warnings:
            warn(warning)
        cli.output.text(f"{image} is being inserted into drive {drive} of {instance}.\n{_progress(change)}")
    elif change.needs_restart():
        cli.output.text(
            f"The running guest has no drives, so it gets {image} at its next start.\n"
            f"To apply it now: fleet instance reboot {instance}"
        )
    else:
        cli.output.text(f"{image} is in drive {drive} of {instance}.")


@app.command()
def eject(cli: CliContext, instance: InstanceName, *, drive: Drive = 1, waiting: WaitOptions) -> None:
    """Empty a drive, even if the guest has locked its tray."""
    change = cli.api.instances.eject_cdrom(resolve_instance(cli, instance), drive=drive)
    _follow(cli, instance, change, waiting)
    if not cli.output.is_human:
        cli.output.record(change.raw)
    elif waiting.wait or change.operation_id is None:
        cli.output.text(f"Drive {drive} of {instance} is empty.")
    else:
        cli.output.text(f"Drive {drive} of {instance} is being emptied.\n{_progress(change)}")


def _follow(cli: CliContext, instance: str, change: "Accepted", waiting: WaitOptions) -> None:
    if waiting.wait:
        change.raw["state"] = wait_for(cli, instance, change.raw, waiting)["state"]


def _progress(change: "Accepted") -> str:
    return f"Progress: fleet operation show {change.operation_id}"
