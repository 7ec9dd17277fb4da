"""Small ISO files, written by pycdlib, and ISO images that exist only in the ledger."""

import io
from collections.abc import Mapping
from typing import Any
from uuid import uuid4

from pycdlib import PyCdlib

from fleet.ledger.db.database import Database
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.image import Image, ImageFile, ImageFormat

BIOS_LOADER = bytes(0x40) + b"\xfb\xc0\x78\x70" + bytes(2048 - 0x44)  # the mark of isolinux, which a hybrid needs
UEFI_PLATFORM = 0xEF


def iso(*, bios: bool = False, uefi: bytes = b"", udf: bool = False, hybrid: bool = False, data: bytes = b"x") -> bytes:
    """`uefi` is the name of its loader in a FAT directory, such as `BOOTX64 EFI`."""
    iso = PyCdlib()
    iso.new(udf="2.60" if udf else None)
    files: Mapping[str, bytes] = {"BIOS": BIOS_LOADER, "EFI": bytes(4096) + uefi, "DATA": data}
    for name, content in files.items():
        iso.add_fp(io.BytesIO(content), len(content), f"/{name}.;1", udf_path=f"/{name}" if udf else None)
    if bios:
        iso.add_eltorito("/BIOS.;1", boot_load_size=4)
    if uefi:
        iso.add_eltorito("/EFI.;1", platform_id=UEFI_PLATFORM, efi=True)
    if hybrid:
        iso.add_isohybrid()
    written = io.BytesIO()
    iso.write_fp(written)
    iso.close()
    return written.getvalue()


def add_iso(db: Database, name: str = "installer", size_bytes: int = 2048, **fields: Any) -> Image:
    """Register an image without a file, by default an ISO for amd64."""
    image_id = uuid4()
    usual = {"format": ImageFormat.ISO, "arch": "amd64", "min_disk_gb": 0}
    file = ImageFile(image_id.hex * 2, size_bytes)
    return images.add(db, Image(id=str(image_id), name=name, file=file, **(usual | fields)), by=FLEET)
