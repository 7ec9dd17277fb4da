"""What Secure Boot rules out, and when a guest's UEFI variables are replaced.

Only the owner asks for that, with `reset_variables` in an update. The stored request then has `variables_reset`, an id:

| then                                                 | the id                                                    |
|------------------------------------------------------|-----------------------------------------------------------|
| the guest boots, on whichever node                   | is noted in the new variables, and leaves the request     |
| it is forked before that                             | goes to the fork too                                      |
| a snapshot is taken                                  | is not saved                                              |
| its root disk is restored                            | is dropped: the owner wants the snapshot's variables      |
| an update only changes the firmware, or withdraws it | is dropped                                                |
"""

from typing import Final

from fleet.model.guest_devices import GuestFirmware
from fleet.model.image import Image, ImageFormat
from fleet.model.input_errors import invalid

# OVMF starts a kernel that QEMU hands over even if its signature is wrong.
UNCHECKED_KERNEL: Final = "Secure Boot cannot check a kernel that boots directly; choose an image of a disk"


def require_checkable(firmware: GuestFirmware | None, image: Image | None) -> None:
    if firmware is GuestFirmware.SECURE and image is not None and image.format is ImageFormat.KERNEL:
        raise invalid("virtual_hardware.firmware", UNCHECKED_KERNEL)
