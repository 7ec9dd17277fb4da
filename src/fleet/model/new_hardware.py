"""The virtual hardware of a new instance. What its request leaves out follows from what the guest boots.

| it boots from           | firmware         | seed           | tablet         | drives                      |
|-------------------------|------------------|----------------|----------------|-----------------------------|
| an image                | the image's      | yes            | no             | with `cdroms`               |
| a snapshot              | the snapshot's   | the snapshot's | the snapshot's | the snapshot's, or `cdroms` |
| a disc, on a blank disk | the first disc's | no             | yes            | yes                         |
"""

from collections.abc import Sequence
from typing import Any

from fleet.model.arch import ARM64
from fleet.model.disk_snapshot import DiskSnapshot
from fleet.model.image import Firmware, Image, ImageFormat
from fleet.model.input_errors import invalid
from fleet.model.request import InstanceRequest
from fleet.model.stored_request import StoredRequest
from fleet.model.virtual_hardware import VirtualHardware, without_empty_end

_FIRMWARE_FIELD = "virtual_hardware.firmware"


def with_virtual_hardware(
    request: InstanceRequest, image: Image | None, discs: Sequence[Image | None]
) -> InstanceRequest:
    """Return the request as it is stored, or raise InvalidRequest. That of a snapshot has passed `as_in_snapshot`."""
    if image is not None and image.format is ImageFormat.ISO:
        remedy = f"to install from it, give --cdrom {image.name} and --disk in place of --image"
        raise invalid("image", f"{image.name} is an ISO, not a disk; {remedy}")
    values = request.virtual_hardware.given()
    if not values and not request.cdroms:
        return request
    if request.cdroms and not values.setdefault("drives", True):
        raise invalid("virtual_hardware.drives", "must be true for a guest with a disc")
    arch = request.arch
    if values.get("drives") and not request.image and not request.snapshot:
        first_disc = next(filter(None, discs), None)
        _require_installable(request, first_disc)
        arch = first_disc.arch if first_disc else arch  # the request keeps it, because the disc will be ejected
        values = _for_installer(first_disc) | values
    if values.get("firmware") == Firmware.BIOS and (image.arch if image else arch) == ARM64:
        raise invalid(_FIRMWARE_FIELD, "arm64 has no BIOS; choose uefi")
    if image is not None and not request.snapshot and values.get("firmware") == image.firmware:
        del values["firmware"]  # then any worker can run it
    hardware = VirtualHardware(**values)
    for name in ("ssh_keys", "user_data"):
        if getattr(request, name) and not hardware.seed:
            raise invalid(name, "cannot reach a guest without a cloud-init seed, such as one from an ISO")
    changes = {"virtual_hardware": hardware, "cdroms": without_empty_end(request.cdroms), "arch": arch}
    return request.model_copy(update=changes)


def _require_installable(request: InstanceRequest, first_disc: Image | None) -> None:
    if not request.disk_gb:
        raise invalid("disk_gb", "is required without an image: it is the size of the blank disk, such as --disk 20G")
    if first_disc is None:
        return
    if request.disk_gb < first_disc.min_disk_gb:
        raise invalid("disk_gb", f"must be at least {first_disc.min_disk_gb}, the `min_disk_gb` of {first_disc.name}")
    if request.arch not in {"", first_disc.arch}:
        raise invalid("arch", f"the ISO {first_disc.name} is for {first_disc.arch}, not for {request.arch}")


def _for_installer(first_disc: Image | None) -> dict[str, Any]:
    return {"firmware": first_disc.firmware if first_disc else None, "seed": False, "tablet": True}


def as_in_snapshot(request: InstanceRequest, snapshot: DiskSnapshot, saved: StoredRequest) -> InstanceRequest:
    """Give a create the hardware for which the snapshot's system is set up. `saved` is the request of its instance."""
    values = request.virtual_hardware.given()
    if values.get("firmware") not in {None, snapshot.firmware}:
        raise invalid(_FIRMWARE_FIELD, f"the disk of snapshot {snapshot.name} boots with {snapshot.firmware}")
    if "virtual_hardware" not in saved:
        return request
    values = VirtualHardware.of(saved).given() | values
    arch = request.arch
    if snapshot.image_id is None:  # nothing else tells placement how it boots
        values["firmware"] = snapshot.firmware
        arch = arch or saved.get("arch", "")
    if not snapshot.image and "drives" in saved["virtual_hardware"]:
        values["drives"] = True  # see `has_blank_disk`
    return request.model_copy(update={"virtual_hardware": VirtualHardware(**values), "arch": arch})
