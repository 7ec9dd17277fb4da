"""Telling a lock conflict from QEMU's other errors. `test_migration_shared_storage.py` meets a real lock."""

import pytest

from fleet.hypervisor.libvirt.lock_conflict import lock_conflict

EXITED = "internal error: process exited while connecting to monitor: qemu-system-x86_64: -device virtio-blk-pci: "
HINT = "\nIs another process using the image [/mnt/nfs-1/instances/8d1c7b1e/disk.qcow2]?"


@pytest.mark.parametrize(
    ("text", "hint", "file"),
    [
        ('Failed to get "write" lock', HINT, "disk.qcow2"),
        ('Failed to get shared "consistent read" lock', HINT, "disk.qcow2"),
        ("Failed to lock byte 100", "", "a file of the guest"),
    ],
)
def test_conflict_names_file_and_lock(text: str, hint: str, file: str) -> None:
    error = lock_conflict(EXITED + text + hint)

    assert error is not None
    assert (error.detail, error.by_request) == (f"another host or process has locked {file} (QEMU: {text})", True)


@pytest.mark.parametrize("text", ["Failed to lock byte 100: No locks available", "Could not open 'disk.qcow2'"])
def test_other_errors_are_no_conflict(text: str) -> None:
    assert lock_conflict(EXITED + text) is None
