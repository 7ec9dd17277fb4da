"""`fleet instance import`."""

import os
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

from typer import Argument, Exit, Option

from fleet.cli.completion import completion
from fleet.cli.instances.data_disk_option import option_disks
from fleet.cli.instances.instance_text import print_screen
from fleet.cli.instances.names import split
from fleet.cli.instances.virtual_hardware import VirtualHardwareOptions
from fleet.cli.outcome import REFUSED, Misused
from fleet.cli.parsing.dry_run import ExitCode, require_dry_run
from fleet.cli.parsing.flags import pairs
from fleet.cli.parsing.sizes import MEMORY
from fleet.cli.session import CliContext
from fleet.client.routes import without_none
from fleet.model.base.short_ids import shortened

if TYPE_CHECKING:
    from fleet.cli.guest_import.plan import Choices

IMPORT_EXAMPLES: Final = """Examples:

\b
  fleet instance import db /etc/pve/qemu-server/100.conf --map vmbr0=lan --dry-run
  fleet instance import db 100.conf --disk-file scsi0=db.raw --map vmbr0.20=dmz --disk-bus virtio
  fleet instance import mail mail/mail.vmx --map 'VM Network=lan,address=192.0.2.25/24'
  fleet instance import wiki wiki.ova --map bridged=lan --memory 8G --pool fast
  fleet instance import mail /etc/libvirt/qemu/mail.xml --map br0=lan
"""
MAP_HELP: Final = (
    "The network for a bridge, BRIDGE.VLAN, port group or card; repeatable. An empty NETWORK drops the card. "
    "The admin may add addresses, as in vmbr0=lan,address=192.0.2.50/24"
)


@dataclass(frozen=True, kw_only=True)
class ImportOptions:
    map: Annotated[list[str] | None, Option(metavar="SOURCE=NETWORK", help=MAP_HELP)] = None
    disk_file: Annotated[
        list[str] | None, Option(metavar="DISK=PATH", help="Read a disk, such as scsi0, from this file; repeatable")
    ] = None
    root_disk: Annotated[str | None, Option(metavar="DISK", help="Default: the one that boots")] = None
    skip_disk: Annotated[list[str] | None, Option(metavar="DISK", help="Leave this disk out; repeatable")] = None
    cpus: Annotated[int | None, Option(help="vCPUs; default: the guest's")] = None
    memory: Annotated[int | None, MEMORY] = None
    pool: Annotated[
        str | None, Option(help="The pool of its disks; default: NEW_DISKS_POOL", autocompletion=completion.pools)
    ] = None
    data_disk: Annotated[
        list[str] | None, Option(metavar="NAME,K=V", help="Options for a disk, such as scsi1,pool=bulk; repeatable")
    ] = None
    node: Annotated[str | None, completion.node_option("Only on this node, to which it is then pinned")] = None
    label: Annotated[list[str] | None, Option(metavar="K=V", help="Only on nodes with this label; repeatable")] = None
    tag: Annotated[list[str] | None, Option(metavar="K[=V]", help="A tag for the instance; repeatable")] = None
    namespace: Annotated[str | None, Option(help="Act for another namespace (admin only)")] = None

    def disk_files(self) -> dict[str, Path]:
        given = pairs(self.disk_file or [], "--disk-file")
        return {key: Path(os.path.expanduser(path)) for key, path in given.items()}  # noqa: PTH111 - as `~old.raw`

    def choices(self, cli: CliContext, name: str, virtual_hardware: VirtualHardwareOptions) -> "Choices":
        from fleet.cli.guest_import.plan import Choices

        namespace, name = split(name, self.namespace)
        fields = without_none(
            namespace=namespace,
            cpus=self.cpus,
            memory_mb=self.memory,
            pool=self.pool,
            placement=without_none(node=self.node, labels=pairs(self.label or [], "--label") or None),
            tags=pairs(self.tag or [], "--tag", value_optional=True),
        )
        return Choices(
            name=name,
            is_admin=cli.is_admin,
            fields=fields,
            virtual_hardware=virtual_hardware.virtual_hardware_fields(),
            maps=self.map or [],
            root_disk=self.root_disk,
            skipped_disks=self.skip_disk or [],
            data_disks=option_disks(self.data_disk or [], need_sizes=False),
        )


def import_instance(
    cli: CliContext,
    name: Annotated[str, Argument(help="The new instance's name")],
    file: Annotated[
        Path, Argument(help="The guest's .vmx, .ovf or .ova file, its .conf file of Proxmox, or libvirt's XML")
    ],
    options: ImportOptions,
    virtual_hardware: VirtualHardwareOptions,
    *,
    work_dir: Annotated[Path | None, Option(help="For the converted disks; default: TMPDIR, else /var/tmp")] = None,
    force: Annotated[bool, Option("--force", help="Import a guest that seems to run")] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Only check the disks, and show the instance")] = False,
    exit_code: ExitCode = False,
) -> None:
    """Copy a stopped guest of Proxmox, VMware or libvirt into a new, stopped instance. This needs qemu-img.

    The new instance replaces an adopted guest, and takes over its name and its MAC addresses.
    """
    # These load pydantic, without which commands start faster.
    from fleet.cli.guest_import.reading import read_guest
    from fleet.cli.guest_import.run import GuestImport
    from fleet.cli.guest_import.source_guest import BadGuest
    from fleet.storage.formats.image_file import BadImage

    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    choices = options.choices(cli, name, virtual_hardware)
    try:
        disk_files = options.disk_files()
        guest_import = GuestImport(cli, partial(read_guest, file, disk_files), disk_files, choices, is_forced=force)
        if dry_run:
            is_accepted = guest_import.preview(work_dir)
            if exit_code and not is_accepted:
                raise Exit(REFUSED)
            return
        instance = guest_import.run(work_dir)
    except (BadGuest, BadImage) as error:
        raise Misused(str(error)) from None
    cli.output.record(instance)
    advice = "Keep the old guest off, also at its host's next boot."
    if guest_import.adopted is not None:
        advice = f"The adopted guest is now {guest_import.adopted.present_name()}, and keeps its disks."
    start = f"fleet instance start {shortened(instance['uuid'])}"
    print_screen(cli, instance, f"{advice} Run `{start}`, and use its screen.")
