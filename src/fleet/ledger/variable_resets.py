"""When an update may ask for new UEFI variables, and when it must.

`model/domains/secure_boot.py` has the later steps.
"""

from sqlalchemy import Connection

from fleet.ledger.records import images
from fleet.ledger.records.instances import InstanceView
from fleet.model.domains.present_virtual_hardware import features_of_guest
from fleet.model.domains.secure_boot import require_checkable
from fleet.model.errors import Conflict
from fleet.model.guest_devices import GuestFirmware
from fleet.model.image import Firmware
from fleet.model.input_errors import invalid
from fleet.model.nodes.features import Feature


def require_consistent(conn: Connection, before: InstanceView, after: InstanceView) -> None:
    """For an update of the virtual hardware, under the locks of `updates.py`."""
    image = images.by_id(conn, before.image_id) if before.image_id else None
    firmware = after.virtual_hardware.firmware
    require_checkable(firmware, image)
    if "variables_reset" not in after.request:
        was_pending = "variables_reset" in before.request
        is_new = before.virtual_hardware.firmware is not GuestFirmware.SECURE or was_pending
        if firmware is GuestFirmware.SECURE and is_new and Feature.SECURE_BOOT not in features_of_guest(before.guest):
            problem = "is required for Secure Boot, whose keys come only with new UEFI variables"
            raise invalid("reset_variables", f"{problem}; add --reset-variables, or choose the firmware uefi")
    elif after.request["variables_reset"] != before.request.get("variables_reset"):
        implies_uefi = before.guest.get("has_uefi") or (image is not None and image.firmware is Firmware.UEFI)
        if firmware is GuestFirmware.BIOS or (firmware is None and not implies_uefi):
            raise invalid("reset_variables", "a guest that boots with bios uses no UEFI variables")
        if before.protected and after.protected:
            raise Conflict("the instance is protected, so it keeps its UEFI variables; end that with --unprotect")
