"""On a machine without apt, the hosts use the programs and the kernel that are installed."""

import os
import shutil
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from fleet.trial.embedded_hosts import tiny
from fleet.trial.embedded_hosts.requirements import BINDING_FOLDER, CannotRunHosts

ROOT: Final = Path("/")
# Each command with its package in Fedora.
COMMANDS: Final = {
    "libvirtd": "libvirt",
    "virtlogd": "libvirt",
    "virsh": "libvirt",
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-img",
    "dropbear": "dropbear",
    "busybox": "busybox",
}


@dataclass(frozen=True)
class Installed:
    kernel: tiny.Kernel
    binding_files: tuple[Path, ...]

    def fill(self, folder: Path) -> None:
        """Build the image, and copy libvirt's Python module to where a worker looks for it."""
        binding = folder / "root" / BINDING_FOLDER
        binding.mkdir(parents=True)
        for file in self.binding_files:
            shutil.copy(file, binding)
        tiny.build(self.kernel, folder / "root", folder)


def find() -> Installed:
    """Raises `CannotRunHosts`, which names all that is missing."""
    missing = {name: package for name, package in COMMANDS.items() if tiny.find_program(name, ROOT) is None}
    bindings = sorted(ROOT.glob("usr/lib*/python3*/*-packages/libvirtmod.*so"))
    if not bindings and not find_spec("libvirtmod"):
        missing["libvirt's Python module"] = "python3-libvirt"
    kernel = _readable_kernel()
    if kernel is None:
        missing["a readable kernel"] = "kernel"
    if kernel is None or missing:
        raise CannotRunHosts(
            f"this machine lacks {', '.join(missing)}, and has no apt-get to download packages; "
            f"install what is missing (on Fedora: sudo dnf install {' '.join(dict.fromkeys(missing.values()))})"
        )
    files = sorted(bindings[-1].parent.glob("libvirt*")) if bindings else []
    return Installed(kernel, tuple(file for file in files if file.suffix in {".py", ".so"}))


def _readable_kernel() -> tiny.Kernel | None:
    for modules in sorted(ROOT.glob("usr/lib/modules/*"), reverse=True):
        for image in (modules / "vmlinuz", ROOT / f"boot/vmlinuz-{modules.name}"):
            if os.access(image, os.R_OK):
                return tiny.Kernel(image, modules)
    return None
