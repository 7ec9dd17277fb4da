"""The choices in a guest's `VirtualHardware`. The command line reads them at its start, so this imports no pydantic."""

from enum import StrEnum

from fleet.model.image import Firmware


class GuestOs(StrEnum):
    LINUX = "linux"
    WINDOWS = "windows"
    OTHER = "other"


class DiskBus(StrEnum):
    VIRTIO = "virtio"
    SATA = "sata"


class NicModel(StrEnum):
    VIRTIO = "virtio"
    E1000E = "e1000e"
    VMXNET3 = "vmxnet3"


class GuestFirmware(StrEnum):
    """What a guest boots with. `Firmware` is what a disk is laid out for."""

    BIOS = "bios"
    UEFI = "uefi"
    SECURE = "secure"  # UEFI with Secure Boot

    @property
    def of_disk(self) -> Firmware:
        return Firmware.BIOS if self is GuestFirmware.BIOS else Firmware.UEFI
