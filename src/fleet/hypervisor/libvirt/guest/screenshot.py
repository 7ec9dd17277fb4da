"""A picture of a guest's display. QEMU takes it from the video device, so the guest needs no VNC server."""

import re
import struct
import zlib
from contextlib import suppress
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.model.console.display import NoScreen
from fleet.model.console.screen_limits import PNG_SIGNATURE, SCREENSHOT_BYTES_MAX, SCREENSHOT_SECONDS
from fleet.model.domains.driver_errors import refused

READ_BYTES: Final = 256 * 1024
PICTURE_BYTES_MAX: Final = 64 * 1024**2  # a PPM of 5120 x 2880 has 42 MiB
TOO_LARGE: Final = "the picture is too large for a screenshot; lower the guest's resolution"

_PPM_HEADER: Final = re.compile(rb"P6\s+(\d{1,5})\s+(\d{1,5})\s+255\s")
_EIGHT_BIT_RGB: Final = bytes([8, 2, 0, 0, 0])  # the end of a PNG's header
_UNFILTERED: Final = b"\0"  # the start of each row


def take_screenshot(link: LibvirtConnection, uuid: str, head: int) -> bytes | NoScreen:
    def take(connection: Any) -> bytes | NoScreen:
        domain = link.find(connection, uuid)
        if domain is None or not domain.isActive():
            raise refused("the guest does not run")
        heads = _count_heads(ET.fromstring(domain.XMLDesc(0)))  # noqa: S314 - libvirt wrote it
        if heads == 0:
            return NoScreen.NO_DISPLAY
        if head > heads:
            raise refused(f"the guest's display has no head {head}; its last is {heads}")
        stream = connection.newStream(0)
        try:
            domain.screenshot(stream, head - 1, 0)
            return _read_all(stream)
        except BaseException:
            with suppress(link.libvirt.libvirtError):
                stream.abort()  # the connection serves other calls afterwards
            raise

    picture = link.call(take, SCREENSHOT_SECONDS, lane=LibvirtLane.GUEST, uuid=uuid)
    if isinstance(picture, NoScreen):
        return picture
    png = as_png(picture)
    if len(png) > SCREENSHOT_BYTES_MAX:
        raise refused(TOO_LARGE)
    return png


def _count_heads(domain: ET.Element) -> int:
    """libvirt numbers the heads of all video devices in one row."""
    models = domain.findall("devices/video/model")
    return sum(int(model.get("heads", "1")) for model in models if model.get("type") != "none")


def _read_all(stream: Any) -> bytes:
    picture = bytearray()
    while part := stream.recv(READ_BYTES):
        picture += part
        if len(picture) > PICTURE_BYTES_MAX:
            raise refused(TOO_LARGE)
    stream.finish()
    return bytes(picture)


def as_png(picture: bytes) -> bytes:
    """Before QEMU 7.1 and libvirt 9.0, a screenshot is a PPM, which browsers do not show."""
    if picture.startswith(PNG_SIGNATURE):
        return picture
    header = _PPM_HEADER.match(picture)
    if header is None:
        raise refused("libvirt's screenshot is neither a PNG nor a PPM")
    width, height = map(int, header.groups())
    row_bytes = 3 * width
    pixels = picture[header.end() :]
    if not pixels or len(pixels) != row_bytes * height:
        raise refused("libvirt's screenshot is incomplete")
    rows = b"".join(_UNFILTERED + pixels[start : start + row_bytes] for start in range(0, len(pixels), row_bytes))
    return b"".join(
        [
            PNG_SIGNATURE,
            _png_chunk(b"IHDR", struct.pack(">II", width, height) + _EIGHT_BIT_RGB),
            _png_chunk(b"IDAT", zlib.compress(rows)),
            _png_chunk(b"IEND", b""),
        ]
    )


def _png_chunk(kind: bytes, content: bytes) -> bytes:
    return struct.pack(">I", len(content)) + kind + content + struct.pack(">I", zlib.crc32(kind + content))
