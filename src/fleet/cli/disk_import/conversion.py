"""Converting an inspected disk with qemu-img."""

import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from fleet.cli.disk_import import vmdk
from fleet.cli.disk_import.formats import SourceDisk
from fleet.cli.outcome import Misused
from fleet.model.driver_errors import HypervisorError
from fleet.model.units import MIB
from fleet.storage.formats import qemu_img
from fleet.storage.formats.image_file import BadImage, Facts, read_facts

FREE_BYTES_MIN: Final = 256 * MIB  # this may be the root file system of a hypervisor that still runs guests
OTHER_FOLDER: Final = "--work-dir names another folder; it needs room for the compressed data of all disks"
_SOUND_STATUSES: Final = frozenset({0, 3, 63})  # of `qemu-img check`: clean, only leaks, a format without checks


def require_qemu_img() -> None:
    if shutil.which(qemu_img.PROGRAM) is None:
        raise Misused("an import needs qemu-img on this machine", "install the package qemu-utils, or qemu-img")


def convert(source: SourceDisk, target: Path, on_percent: Callable[[int], None]) -> Facts:
    """Write a compressed qcow2 that names no other file. The source is only read."""

    def watch(percent: int) -> None:
        _require_space(target.parent)
        on_percent(percent)

    with tempfile.TemporaryDirectory(prefix="fleet-import-") as links:
        # An absolute path is taken neither for an option nor for a protocol, such as `nbd:`.
        path = vmdk.write_descriptor(Path(links), source.extents) if source.extents else source.path.absolute()
        _require_sound(source, path)
        try:
            qemu_img.compress_file(path, source.format, target.absolute(), watch)
        except HypervisorError as error:
            _require_space(target.parent)
            raise BadImage(f"{source.path} cannot be converted: {error.detail}") from None
    on_percent(100)
    with target.open("rb") as file:
        return read_facts(file, f"the copy of {source.path}", target.stat().st_size)


def _require_space(folder: Path) -> None:
    if shutil.disk_usage(folder).free < FREE_BYTES_MIN:
        raise Misused(f"{folder.parent} has less than {FREE_BYTES_MIN // MIB} MiB left", OTHER_FOLDER)


def _require_sound(source: SourceDisk, path: Path) -> None:
    """This finds damaged tables, the missing blocks of a VHDX, and the lock of a running QEMU."""
    command = [qemu_img.PROGRAM, "check", "-q", "-f", source.format, str(path)]
    ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if ended.returncode not in _SOUND_STATUSES:
        problem = ended.stderr.decode(errors="replace").strip().partition("\n")[0]
        raise BadImage(f"{source.path} is damaged or in use ({problem}); shut its guest down, and copy it again")
