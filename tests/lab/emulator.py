"""The emulator: Debian 13's QEMU, unpacked into the cache with its libraries."""

import struct
from pathlib import Path

from tests.deploy.images import SUITES, cached, download, run
from tests.provision import MMDEBSTRAP, required

OPTIONS = ("--variant=extract", "--include=qemu-system-x86,qemu-utils", SUITES[13])
CALL = struct.Struct("<Bi")  # x86: the opcode, and the distance from the next instruction
CALL_OPCODE = 0xE8
RETURN_TRUE = bytes.fromhex("b801000000")  # mov $1, %eax; as long as a call


def folder() -> Path:
    def build(root: Path) -> None:
        download(required(MMDEBSTRAP).path, *OPTIONS, root)
        remove_lock_assertion(root / "usr/bin/qemu-system-x86_64")

    return cached("emulators", f"{OPTIONS} {RETURN_TRUE.hex()}", build)


def command(program: str) -> tuple[str | Path, ...]:
    root = folder()
    libraries = root / "usr/lib/x86_64-linux-gnu"
    loader = (libraries / "ld-linux-x86-64.so.2", "--library-path", libraries)
    return ("env", f"QEMU_MODULE_DIR={libraries}/qemu", *loader, root / "usr/bin" / program)


def remove_lock_assertion(program: Path) -> None:
    """Let `tcg_handle_interrupt` run without QEMU's global lock, so that a nested UEFI guest can boot.

    OVMF writes CR8 at the end of each interrupt. If KVM has the next one pending by then, QEMU 10.0 raises it from
    `helper_write_crN` without the lock, and aborts. Its VMRUN sets the same flag without the lock, too.
    """
    symbols = [line.split() for line in run("nm", "--dynamic", "--defined-only", program).splitlines()]
    addresses = {name: int(address, 16) for address, _, name in symbols}  # in the text, also offsets into the file
    start = addresses["tcg_handle_interrupt"]
    code = bytearray(program.read_bytes())
    for offset in range(start, start + 32):
        opcode, distance = CALL.unpack_from(code, offset)
        if opcode == CALL_OPCODE and offset + CALL.size + distance == addresses["bql_locked"]:
            code[offset : offset + CALL.size] = RETURN_TRUE
            program.write_bytes(code)
            return
    raise AssertionError(f"tcg_handle_interrupt in {program} has changed; see whether it still needs this patch")
