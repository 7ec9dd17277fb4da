"""Takes a guest's UEFI variables along to a node that does not share their folder.

QEMU sends them with the guest's memory, but writes them to the destination's file only when the guest continues. A
stopped guest never does, and a paused one may not. So they are also sent ahead, through the control plane:

| step    | node        | action                                                                                 |
|---------|-------------|----------------------------------------------------------------------------------------|
| prepare | source      | `hand_out` packs them, and notes their digest in the name of an empty file             |
| prepare | destination | `take_in` writes them                                                                  |
| copy    | source      | `require_sent` refuses a guest that does not run, if they have changed since           |
"""

import hashlib
import zlib
from pathlib import Path
from typing import Final

from fleet.hypervisor.libvirt.boot.firmware import UefiFirmware, read_variables, require_layout, write_variables
from fleet.model.domains.driver_errors import file_errors, refused
from fleet.storage.firmware_state import PACKED_VARIABLES_BYTES_MAX

VARIABLES_BYTES_MAX: Final = 64 * 1024**2  # the flash of arm64
_SENT: Final = ".sent"


def hand_out(folder: Path) -> bytes:
    """Return the compressed variables. Empty: there are none, or the guest has filled its whole flash with data."""
    content = read_variables(folder)
    if content is None:
        return b""
    packed = zlib.compress(content)
    if len(packed) > PACKED_VARIABLES_BYTES_MAX:
        return b""
    with file_errors("the guest's folder cannot be used"):
        for earlier in folder.glob(f"*{_SENT}"):
            earlier.unlink(missing_ok=True)
        _marker(folder, content).touch()
    return packed


def take_in(folder: Path, packed: bytes, firmware: UefiFirmware) -> None:
    unpacker = zlib.decompressobj()
    try:
        content = unpacker.decompress(packed, VARIABLES_BYTES_MAX + 1)
    except zlib.error as error:
        raise refused(f"the guest's UEFI variables arrived damaged: {error}") from error
    if not unpacker.eof:
        raise refused("the guest's UEFI variables arrived damaged: they are cut off or too large")
    require_layout(len(content), firmware)
    write_variables(folder, content)


def require_sent(folder: Path) -> None:
    content = read_variables(folder)
    if content is not None and not _marker(folder, content).exists():
        raise refused("the destination lacks the guest's latest UEFI variables; migrate it again, or start it first")


def _marker(folder: Path, content: bytes) -> Path:
    return folder / f"{hashlib.sha256(content).hexdigest()[:16]}{_SENT}"
