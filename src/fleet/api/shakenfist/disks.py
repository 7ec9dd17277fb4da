"""Shaken Fist's one list of disks, as fleet's root disk, data disks and CD-ROMs.

| an entry | becomes |
|---|---|
| has `type: cdrom`, or an ISO as its base, whatever its type and size | the CD-ROM in the next drive |
| the first of the others | the root disk |
| any further one | a blank data disk |
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Any, Final

from pydantic import AfterValidator

from fleet.model.base.arch import ARM64
from fleet.model.body_problems import StrictModel
from fleet.model.data_disks import DATA_DISKS_MAX, SIZE_GB_MAX
from fleet.model.guest_devices import DiskBus
from fleet.model.image import Image, ImageFormat
from fleet.model.input_errors import invalid, shown
from fleet.model.virtual_hardware import DRIVE_COUNT

CDROM: Final = "cdrom"
ENTRIES_MAX: Final = 1 + DATA_DISKS_MAX + DRIVE_COUNT
DEFAULT_BUSES: Final = (None, "virtio")  # virtio has no drives, so for a CD-ROM both leave the choice to the server


def only(*accepted: Any, reason: str) -> AfterValidator:
    def check(value: Any) -> Any:
        if value is not None and value not in accepted:
            raise ValueError(reason)
        return value

    return AfterValidator(check)


def _image_name(base: str | None) -> str | None:
    if base and "://" in base:
        raise ValueError("fleet has no artifacts and fetches no URL for a create; name an image of `fleet image list`")
    return base


class Disk(StrictModel):
    size: int | None = None  # None: the smallest that holds the image
    base: Annotated[str | None, AfterValidator(_image_name)] = None
    bus: str | None = None
    type: Annotated[Any, only("disk", CDROM, reason="must be disk or cdrom")] = "disk"


def cdrom_positions(disks: Sequence[Disk], images: Mapping[str, Image]) -> list[int]:
    isos = {name for name, image in images.items() if image.format is ImageFormat.ISO}
    return [position for position, disk in enumerate(disks) if disk.type == CDROM or disk.base in isos]


def require_possible(disks: Sequence[Disk], cdroms: Sequence[int], images: Mapping[str, Image]) -> None:
    """`cdroms` has positions in `disks`, and `images` the bases that are registered."""
    hard_disks = [position for position in range(len(disks)) if position not in cdroms]
    if len(cdroms) > DRIVE_COUNT:
        raise invalid("disk", f"an instance of fleet has {DRIVE_COUNT} drives, too few for {len(cdroms)} CD-ROMs")
    if cdroms and not hard_disks:
        raise invalid("disk", "an instance of fleet needs a disk beside its CD-ROM; add a blank one, such as `-d 8`")
    if not 1 <= len(hard_disks) <= 1 + DATA_DISKS_MAX:
        raise invalid("disk", f"an instance of fleet has 1 to {1 + DATA_DISKS_MAX} disks, not {len(hard_disks)}")
    root, *further = hard_disks
    if root > 0 and disks[root].base:
        message = f"fleet would boot {shown(disks[root].base)} before the CD-ROM; put that disk first"
        raise invalid("disk", f"{message}, and boot the CD-ROM with `fleet instance start --boot cdrom`")
    if cdroms and not disks[root].base and not disks[root].size:
        raise invalid(f"disk[{root}].size", "is required for the blank disk beside a CD-ROM")
    for position in further:
        disk = disks[position]
        if disk.base:
            message = f"only the first disk can have a base that is no ISO; leave out {shown(disk.base)}"
            raise invalid("disk", f"{message} for a blank disk")
        if not 1 <= (disk.size or 0) <= SIZE_GB_MAX:
            raise invalid("disk", f"each disk after the first needs a size from 1 to {SIZE_GB_MAX} GiB")
    if disks[root].bus not in {None, *DiskBus}:
        raise invalid(f"disk[{root}].bus", "fleet attaches disks only with virtio or sata")
    bus = disks[root].bus or DiskBus.VIRTIO
    for position in further:
        if disks[position].bus not in {None, bus}:
            raise invalid(f"disk[{position}].bus", f"fleet attaches all disks with the bus of the first, {bus}")
    for position in cdroms:
        _require_cdrom(disks[position], f"disk[{position}]", images)


def _require_cdrom(disk: Disk, field: str, images: Mapping[str, Image]) -> None:
    if disk.base and (disk.base not in images or images[disk.base].format is not ImageFormat.ISO):
        raise invalid(f"{field}.base", f"a CD-ROM needs an ISO, and fleet has no ISO named {shown(disk.base)}")
    bus = "scsi" if any(image.arch == ARM64 for image in images.values()) else "sata"
    if disk.bus not in {*DEFAULT_BUSES, bus}:
        raise invalid(f"{field}.bus", f"fleet attaches this CD-ROM only with {bus}")


def without_cdroms(disks: Sequence[Mapping[str, Any]], cdroms: Collection[int]) -> list[Mapping[str, Any]]:
    return [disk for position, disk in enumerate(disks) if position not in cdroms]


def data_disks_of(further: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Translate the disks after the root disk. Shaken Fist knows a disk only by its position."""
    return [{"name": f"disk-{number}", "size_gb": disk["size"]} for number, disk in enumerate(further, 1)]
