"""A disk that boots the image `tiny` through Debian's signed shim, GRUB and kernel, with tpm2-tools added.

It is made from packages, without root. `/data` is no disk here, so only the TPM and the UEFI variables keep anything.
"""

import gzip
import os
import shutil
import struct
import subprocess
from pathlib import Path
from typing import Final
from unittest.mock import patch

from fleet.model.base.units import MIB
from fleet.trial.embedded_hosts import tiny
from fleet.trial.embedded_hosts.apt import STEP_SECONDS_MAX, Apt, output
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.deploy.images import cached
from tests.provision import cannot_run
from tests.user_shell import download_environment

MEMORY_MB: Final = 384  # with 256, the guest resets before its kernel prints anything
REFUSED_KERNEL: Final = "bad shim"  # GRUB prints it; the next words differ between its releases
DISK_BYTES: Final = 48 * MIB
PARTITION_START: Final = MIB
SECTOR_BYTES: Final = 512

# GRUB measures its commands into PCR 8, so they do not touch the seal. The timer check fails on a busy emulator.
GRUB_CONFIG: Final = "linux /vmlinuz console=ttyS0 quiet no_timer_check cryptomgr.notests\ninitrd /tiny /tools\nboot\n"
# `noda`: after three power cuts, the TPM would otherwise lock these keys as if someone guessed their passwords.
SEAL: Final = """#!/bin/sh -e
export TPM2TOOLS_TCTI=device:/dev/tpmrm0
cd /tmp
tpm2 evictcontrol -Q -c 0x81000007 2>/dev/null || true
attributes='restricted|decrypt|fixedtpm|fixedparent|sensitivedataorigin|userwithauth|noda'
tpm2 createprimary -Q -G ecc -a $attributes -c parent
tpm2 createpolicy -Q --policy-pcr -l sha256:7 -L policy
printf %s "$1" | tpm2 create -Q -C parent -L policy -a 'fixedtpm|fixedparent|noda' -i - -c sealed
tpm2 evictcontrol -Q -c sealed 0x81000007
"""
UNSEAL: Final = """#!/bin/sh
TPM2TOOLS_TCTI=device:/dev/tpmrm0 exec tpm2 unseal -c 0x81000007 -p pcr:sha256:7
"""
SECURE_BOOT: Final = """#!/bin/sh
dmesg | grep -qi 'secure boot enabled' && echo on || echo off
"""
COMMANDS: Final = {"seal": SEAL, "unseal": UNSEAL, "secure-boot": SECURE_BOOT}

_UNPACKED_ALONE: Final = ("grub-efi-amd64-signed", "mtools", "shim-signed", "tpm2-tools")


def write_signed_disk(disk: Path, host_packages: Path, *, is_kernel_signed: bool = True) -> Path:
    """Write a raw disk. Its guest has the commands `seal SECRET`, `unseal` and `secure-boot`."""
    parts = cached("images", f"{host_packages.name} {_UNPACKED_ALONE} {COMMANDS}", _build_parts)
    kernel = (host_packages / "vmlinuz").read_bytes()
    files = {
        "EFI/BOOT/BOOTX64.EFI": (parts / "shimx64.efi.signed").read_bytes(),
        "EFI/BOOT/grubx64.efi": (parts / "grubx64.efi.signed").read_bytes(),
        "EFI/debian/grub.cfg": GRUB_CONFIG.encode(),
        "vmlinuz": kernel if is_kernel_signed else _without_signature(kernel),
        "tiny": (host_packages / "initramfs").read_bytes(),
        "tools": (parts / "tools").read_bytes(),
    }

    def mtools(command: str, *arguments: str, content: bytes = b"") -> None:
        words = [parts / "mtools", "-c", command, "-i", f"{disk}@@{PARTITION_START}", *arguments]
        subprocess.run(words, input=content, timeout=STEP_SECONDS_MAX, check=True)

    sectors = (DISK_BYTES - PARTITION_START) // SECTOR_BYTES
    efi_partition = struct.pack("<4xB3xII", 0xEF, PARTITION_START // SECTOR_BYTES, sectors)
    disk.write_bytes((bytes(446) + efi_partition).ljust(510, b"\0") + b"\x55\xaa")
    os.truncate(disk, DISK_BYTES)
    mtools("mformat", "-T", str(sectors), "-h", "64", "-s", "32", "-c", "16", "::")
    mtools("mmd", "::EFI", "::EFI/BOOT", "::EFI/debian")
    for name, content in files.items():
        mtools("mcopy", "-", f"::{name}", content=content)
    return disk


def _build_parts(folder: Path) -> None:
    work = folder / "work"
    root = work / "root"
    apt = Apt(work / "apt")
    try:
        with patch.dict(os.environ, download_environment()):
            apt.update()
            apt.download(sorted({*_UNPACKED_ALONE, *apt.would_install("tpm2-tools")}), work)
    except CannotRunHosts as reason:
        cannot_run(f"the signed guest: {reason}")
    for package in work.glob("*.deb"):
        output(["dpkg-deb", "-x", str(package), str(root)], STEP_SECONDS_MAX)
    for path in ("bin/mtools", "lib/shim/shimx64.efi.signed", "lib/grub/x86_64-efi-signed/grubx64.efi.signed"):
        shutil.copy(root / "usr" / path, folder)

    program = root / "usr/bin/tpm2"
    device_plugin = "usr/lib/x86_64-linux-gnu/libtss2-tcti-device.so.0"  # loaded at run time
    libraries = [
        *tiny.libraries_of(program, root),
        (root if (root / device_plugin).exists() else Path("/")) / device_plugin,
    ]
    files = {
        "bin/tpm2": (0o755, program.read_bytes()),
        **{f"bin/{name}": (0o755, script.encode()) for name, script in COMMANDS.items()},
        **{f"lib/{library.name}": (0o755, library.read_bytes()) for library in libraries},
    }
    (folder / "tools").write_bytes(gzip.compress(tiny.newc_archive(files), 6, mtime=0))
    shutil.rmtree(work)


def _without_signature(program: bytes) -> bytes:
    """The signature ends a PE file, and the fifth data directory of its header points to it."""
    (header,) = struct.unpack_from("<I", program, 0x3C)
    directory = header + 24 + 112 + 4 * 8
    (signature_start,) = struct.unpack_from("<I", program, directory)
    assert signature_start, "the kernel of the trial's packages is not signed"
    return program[:directory] + bytes(8) + program[directory + 8 : signature_start]
