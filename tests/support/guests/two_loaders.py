"""A disk whose boot shows within seconds whether Secure Boot is on. It has no kernel, and nothing in `EFI/BOOT`.

Its first loader is GRUB without its signature, and its second is Debian's signed shim with the signed GRUB.
"""

import re
import struct
from pathlib import Path

from fleet.hypervisor.contract import Hypervisor
from tests.provision import SHIM, SIGNED_GRUB, required
from tests.servers import wait_until
from tests.support.storage.efi_disks import write_efi_disk

MEMORY_MB = 128
BOOT_SECONDS_MAX = 240
SIGNED = "DEBIAN"
UNSIGNED = "UNSIGNED"

_CONFIG = b'echo "loaded from $cmdpath."\nsleep 86400\n'  # the signed GRUB always reads it from EFI/debian
_LOADED = re.compile(rb"loaded from \S+/EFI/(\w+)\.")


def write_two_loaders(disk: Path) -> Path:
    grub = required(SIGNED_GRUB).path.read_bytes()
    files = {
        f"EFI/{UNSIGNED}/grubx64.efi": without_signature(grub),
        f"EFI/{SIGNED}/grubx64.efi": grub,
        f"EFI/{SIGNED}/shimx64.efi": required(SHIM).path.read_bytes(),
        f"EFI/{SIGNED}/grub.cfg": _CONFIG,
    }
    return write_efi_disk(disk, files)


def without_signature(program: bytes) -> bytes:
    """The signature ends a PE file, and the fifth data directory of its header points to it."""
    (header,) = struct.unpack_from("<I", program, 0x3C)
    directory = header + 24 + 112 + 4 * 8
    (signature_start,) = struct.unpack_from("<I", program, directory)
    assert signature_start, "it has no signature"
    return program[:directory] + bytes(8) + program[directory + 8 : signature_start]


def console_end(driver: Hypervisor, uuid: str) -> int:
    return driver.console(uuid, -1, 1).next_offset


def booted_loader(driver: Hypervisor, uuid: str, offset: int = 0) -> str:
    """Wait for a boot after this offset of the console. Return SIGNED only if the firmware has refused the other."""

    def output() -> bytes:
        return driver.console(uuid, offset, 2**20).content

    wait_until(lambda: _LOADED.search(output()), seconds=BOOT_SECONDS_MAX, what="a loader")
    [loader] = _LOADED.findall(output())
    assert (b"Access Denied" in output()) == (loader.decode() == SIGNED), output()
    return str(loader.decode())
