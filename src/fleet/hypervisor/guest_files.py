"""A guest's own files on its node: its disk, its seed and the log of its console, in one folder."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

from fleet.hypervisor.console_log import CONSOLE_LOG
from fleet.hypervisor.contract import DomainSpec, Fault, HypervisorError
from fleet.hypervisor.disks import disk_size, write_overlay
from fleet.hypervisor.domain_xml import GuestFiles
from fleet.hypervisor.image_cache import CachedFiles
from fleet.hypervisor.image_file import GIB
from fleet.hypervisor.seed import seed


def write_guest_files(folder: Path, spec: DomainSpec, image: CachedFiles, mac_addresses: Sequence[str]) -> GuestFiles:
    """Write the disk and the seed. What an earlier attempt wrote stays: its guest may run.

    Raises:
        HypervisorError: the disk is smaller than the image, or the files cannot be written.
    """
    size = spec.disk_gb * GIB

    def write_empty(path: Path) -> None:
        with path.open("wb") as file:
            file.truncate(size)

    try:
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o711)  # QEMU runs as another user
        base = image.disk
        if base is None:
            disk = folder / "disk.raw"
            _write_once(disk, write_empty)
        else:
            image_size = disk_size(base)
            if size < image_size:
                detail = (
                    f"a disk of {spec.disk_gb} GiB is too small for its image, which has {image_size / GIB:.1f} GiB"
                )
                raise HypervisorError(Fault.REFUSED, detail)
            disk = folder / "disk.qcow2"
            _write_once(disk, lambda path: write_overlay(path, size, base))
        content = seed(
            uuid=spec.uuid,
            name=spec.name,
            ssh_keys=spec.ssh_keys,
            user_data=spec.user_data,
            mac_addresses=mac_addresses,
        )
        seed_disk = folder / "seed.iso"
        _write_once(seed_disk, lambda path: path.write_bytes(content))
    except OSError as error:
        detail = f"the disks of {spec.name} cannot be written: {error.filename}: {error.strerror}"
        raise HypervisorError(Fault.REFUSED, detail) from error
    return GuestFiles(
        disk=disk,
        base=base,
        seed=seed_disk,
        console=folder / CONSOLE_LOG,
        kernel=image.kernel,
        initrd=image.initrd,
        direct_io=all(_takes_direct_io(path) for path in (disk, base) if path is not None),
    )


def _write_once(path: Path, write: Callable[[Path], object]) -> None:
    """Write a file that appears complete or not at all, unless there is one."""
    if path.exists():
        return
    draft = path.with_name(f"{uuid4()}.new")
    write(draft)
    with suppress(FileExistsError):
        os.link(draft, path)
    draft.unlink()


def _takes_direct_io(path: Path) -> bool:
    """Whether the file system lets QEMU go past the page cache; one in memory may not."""
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_DIRECT))
    except OSError:
        return False
    return True
