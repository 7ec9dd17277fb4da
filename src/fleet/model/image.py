"""Images: a disk, or a kernel with its initramfs."""

from dataclasses import dataclass
from enum import StrEnum


class ImageFormat(StrEnum):
    QCOW2 = "qcow2"
    RAW = "raw"
    KERNEL = "kernel"


class Firmware(StrEnum):
    BIOS = "bios"
    UEFI = "uefi"


@dataclass(frozen=True, slots=True)
class ImageFile:
    sha256: str
    size_bytes: int
    url: str = ""  # empty: the API serves the file under its digest


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    id: str
    name: str
    format: ImageFormat
    arch: str
    min_disk_gb: int
    file: ImageFile
    initrd: ImageFile | None = None
    firmware: Firmware = Firmware.BIOS
    created_at_us: int = 0

    @property
    def files(self) -> tuple[ImageFile, ...]:
        return (self.file,) if self.initrd is None else (self.file, self.initrd)
