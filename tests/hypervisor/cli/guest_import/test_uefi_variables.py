"""The variables on Proxmox's EFI disk, read through qemu-img."""

import subprocess
from pathlib import Path

import pytest

from fleet.cli.guest_import.source_guest import DiskFile, SourceGuest, Unavailable
from fleet.cli.guest_import.uefi_variables import read_variables
from fleet.model.base.units import MIB
from fleet.storage.formats.uefi.variable_store import variables_in
from tests.support.storage.efi_disks import flash, variable

pytestmark = pytest.mark.usefixtures("qemu_img")


def guest_with(folder: Path, content: bytes, disk_format: str = "raw") -> SourceGuest:
    raw = folder / "flash"
    raw.write_bytes(content)
    disk = folder / f"vm-100-disk-0.{disk_format}"
    subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", disk_format, raw, disk], check=True)
    variables = DiskFile(disk, disk_format)
    return SourceGuest(format="proxmox", name="old", cpus=1, memory_mb=64, firmware="secure", variables=variables)


@pytest.mark.parametrize(("disk_format", "size_bytes"), [("qcow2", 0), ("raw", 0), ("raw", 4 * MIB)])
def test_variables_are_read_from_any_storage(tmp_path: Path, disk_format: str, size_bytes: int) -> None:
    guest, content = read_variables(guest_with(tmp_path, flash(variable("PK")).ljust(size_bytes, b"\0"), disk_format))

    assert (guest.firmware, variables_in(content)) == ("secure", [variable("PK")])


def test_guest_without_keys_gets_plain_uefi(tmp_path: Path) -> None:
    guest, content = read_variables(guest_with(tmp_path, flash(variable("Lang"))))

    assert (guest.firmware, variables_in(content)) == ("uefi", [variable("Lang")])
    assert guest.dropped[0].startswith("Secure Boot")


def test_disk_without_variables_is_only_dropped(tmp_path: Path) -> None:
    guest, content = read_variables(guest_with(tmp_path, bytes(MIB)))

    assert (guest.firmware, type(guest.variables), content) == ("secure", Unavailable, None)
