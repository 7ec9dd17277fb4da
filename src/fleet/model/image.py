"""Images: a disk, or a kernel with its initramfs."""

import re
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
    url: str = ""  # where it came from; the fallback if the API, which serves it under its digest, has no copy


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

    @property
    def has_file(self) -> bool:
        """The image of an imported disk has none. It only says how the guest boots."""
        return bool(self.file.size_bytes or self.file.url)


def without_queries(text: str) -> str:
    """Remove the query of each URL in a text for tenants. It may be a signature or a token."""
    return re.sub(r"(https?://[^\s?#]*)[?#]\S*(?<!:)", r"\1", text)
