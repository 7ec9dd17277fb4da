"""Bootable CD-ROMs of a few sectors, and a disk to match. Each prints its text to the serial port, and then idles."""

import hashlib
import io
import struct
from pathlib import Path
from typing import Final

import pycdlib

from fleet.model.image import Image, ImageFile, ImageFormat

LOAD_ADDRESS: Final = 0x7C00
TEXT_OFFSET: Final = 0x80
REGISTERS_OFFSET: Final = 0x100
COMMAND_LIST_OFFSET: Final = 0x400
COMMAND_OFFSET: Final = 0x500
SECTOR_BYTES: Final = 2048
LOCK_TRAY: Final = bytes.fromhex("1e00000001")  # PREVENT ALLOW MEDIUM REMOVAL, as a guest sends it for a mount
OPEN_TRAY: Final = bytes.fromhex("1b00000002")  # START STOP UNIT, as an installer sends it at its end

_BEGIN: Final = bytes.fromhex("31c0 8ed8")  # ds = 0
_WRITE_REGISTERS: Final = bytes.fromhex(
    "baf80c 66b820fa0080 66ef b2fc ed"  # read the I/O address of q35's SATA controller
    "24fc 0c10 89c2"  # dx = its index port; the data port follows
    "be007d b90800 666f 80f204 e2f9"  # write four pairs of index and value
)
_PRINT_AND_IDLE: Final = bytes.fromhex(
    "be807c ac 84c0 7406 baf803 ee ebf5"  # copy the text to the serial port
    "fb f4 ebfd"  # with interrupts, so that the BIOS reboots at Ctrl-Alt-Del
)


def boot_disk(text: str) -> bytes:
    return _sector(_BEGIN + _PRINT_AND_IDLE, text).ljust(2**20, b"\0")


def boot_cdrom(text: str, command: bytes = b"") -> bytes:
    """Return an ISO. Its guest first sends the SCSI command to drive 1."""
    program = bytearray(_sector(_BEGIN + (_WRITE_REGISTERS if command else b"") + _PRINT_AND_IDLE, text))
    program = program.ljust(SECTOR_BYTES, b"\0")
    port = 0x300  # the registers of SATA port 4
    stop = (port + 0x18, 0x06)
    set_command_list = (port, LOAD_ADDRESS + COMMAND_LIST_OFFSET)
    start = (port + 0x18, 0x17)
    issue = (port + 0x38, 1)
    struct.pack_into("<8I", program, REGISTERS_OFFSET, *stop, *set_command_list, *start, *issue)
    struct.pack_into("<3I", program, COMMAND_LIST_OFFSET, 0x25, 0, LOAD_ADDRESS + COMMAND_OFFSET)  # ATAPI, no data
    struct.pack_into("64s16s", program, COMMAND_OFFSET, bytes.fromhex("2780a0"), command)  # PACKET
    iso = pycdlib.PyCdlib()
    iso.new()
    iso.add_fp(io.BytesIO(program), len(program), "/BOOT.;1")
    iso.add_eltorito("/BOOT.;1", "/BOOT.CAT;1", boot_load_size=SECTOR_BYTES // 512)
    content = io.BytesIO()
    iso.write_fp(content)
    return content.getvalue()


def put_image(name: str, content: bytes, *folders: Path, kind: ImageFormat = ImageFormat.ISO) -> Image:
    """Put an image into the caches of the drivers that have these folders, as if it had been downloaded."""
    file = ImageFile(hashlib.sha256(content).hexdigest(), len(content))
    for folder in folders:
        (folder / "images").mkdir(parents=True, exist_ok=True)
        (folder / "images" / f"{file.sha256}.{kind}").write_bytes(content)
    return Image(id=file.sha256[:36], name=name, format=kind, arch="x86_64", min_disk_gb=0, file=file)


def _sector(code: bytes, text: str) -> bytes:
    return (code.ljust(TEXT_OFFSET, b"\0") + f"[{text}]".encode()).ljust(510, b"\0") + b"\x55\xaa"
