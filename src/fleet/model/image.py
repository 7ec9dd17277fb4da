"""Images: a disk, a kernel with its initramfs, or an ISO image for a CD-ROM drive."""

import hashlib
import re
from dataclasses import dataclass
from enum import StrEnum

IMPORTED_PREFIX = "imported-"  # of the names of the images of imported disks


class ImageFormat(StrEnum):
    QCOW2 = "qcow2"
    RAW = "raw"
    KERNEL = "kernel"
    ISO = "iso"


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
        """False for the result of `without_file`."""
        return bool(self.file.size_bytes or self.file.url)

    @property
    def is_stand_in(self) -> bool:
        """Whether a rebuild of the ledger has made it in place of an image that was missing."""
        return not self.has_file and not self.name.startswith(IMPORTED_PREFIX)


def without_file(image_id: str, name: str, arch: str, firmware: Firmware) -> Image:
    """Return an image that only says how a guest boots, for a disk that has no base."""
    return Image(
        id=image_id,
        name=name,
        format=ImageFormat.QCOW2,
        arch=arch,
        min_disk_gb=1,
        file=ImageFile(hashlib.sha256(name.encode()).hexdigest(), size_bytes=0),
        firmware=firmware,
    )


def without_queries(text: str) -> str:
    """Remove the query of each URL in a text for tenants. It may be a signature or a token."""
    return re.sub(r"(https?://[^\s?#]*)[?#]\S*(?<!:)", r"\1", text)
