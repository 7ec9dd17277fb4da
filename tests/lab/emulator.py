"""The emulator: Debian 13's QEMU, unpacked into the cache with its libraries, and with three faults patched."""

import re
import struct
from pathlib import Path

from tests.deploy.images import SUITES, cached, download, run
from tests.provision import MMDEBSTRAP, required

OPTIONS = ("--variant=extract", "--include=qemu-system-x86,qemu-utils", SUITES[13])
CALL = struct.Struct("<Bi")  # x86: the opcode, and the distance from the next instruction
CALL_OPCODE = 0xE8
RETURN_TRUE = bytes.fromhex("b801000000")  # mov $1, %eax; as long as a call
RETURN = bytes.fromhex("f30f1efac3")  # endbr64; ret
STORE_VECTOR = re.compile(rb"\x89\xb3..\xff\xff", re.DOTALL)  # mov %esi, -N(%rbx); CPUState lies before the registers
NO_OPERATION = bytes.fromhex("660f1f440000")  # as long as that store


def folder() -> Path:
    def build(root: Path) -> None:
        download(required(MMDEBSTRAP).path, *OPTIONS, root)
        program = root / "usr/bin/qemu-system-x86_64"
        remove_lock_assertion(program)
        remove_write_to_first_processor(program)
        remove_second_delivery(program)

    return cached("emulators", f"{OPTIONS} {RETURN_TRUE.hex()} {RETURN.hex()} {NO_OPERATION.hex()}", build)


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
    overwrite(program, call_in(program, "tcg_handle_interrupt", "bql_locked", within_bytes=32), RETURN_TRUE)


def remove_write_to_first_processor(program: Path) -> None:
    """Empty `cpu_clear_ignne`, so that nested guests and their host do not hang or reset at random.

    Each processor calls it whenever it restores its FPU state, and it rewrites `hflags2` of the first processor
    without a lock. That can undo the first one's switch of nested paging at VMRUN or #VMEXIT. The flag that it clears
    serves only the FPU error handling of DOS.
    """
    overwrite(program, addresses_in(program)["cpu_clear_ignne"], RETURN)


def remove_second_delivery(program: Path) -> None:
    """Keep VMRUN from storing an injected interrupt in `exception_index`, so that nested guests do not deadlock.

    VMRUN delivers the interrupt itself, and never clears that field. If another thread wakes the processor before the
    next #VMEXIT, the guest gets the vector again as an exception, even while it has disabled interrupts.
    """
    call = call_in(program, "helper_vmrun", "do_interrupt_x86_hardirq", within_bytes=4096)
    store = STORE_VECTOR.search(program.read_bytes(), call - 64, call)
    assert store, f"helper_vmrun in {program} has changed; see whether it still needs its patch"
    overwrite(program, store.start(), NO_OPERATION)


def call_in(program: Path, caller: str, callee: str, *, within_bytes: int) -> int:
    """Return the offset of the first such call."""
    addresses = addresses_in(program)
    code = program.read_bytes()
    for offset in range(addresses[caller], addresses[caller] + within_bytes):
        opcode, distance = CALL.unpack_from(code, offset)
        if opcode == CALL_OPCODE and offset + CALL.size + distance == addresses[callee]:
            return offset
    raise AssertionError(f"{caller} in {program} has changed; see whether it still needs its patch")


def overwrite(program: Path, offset: int, code: bytes) -> None:
    with program.open("r+b") as file:
        file.seek(offset)
        file.write(code)


def addresses_in(program: Path) -> dict[str, int]:
    """The address of a function is also its offset in the file."""
    symbols = [line.split() for line in run("nm", "--dynamic", "--defined-only", program).splitlines()]
    return {name: int(address, 16) for address, _, name in symbols}
