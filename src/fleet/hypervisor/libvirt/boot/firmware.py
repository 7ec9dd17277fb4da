"""UEFI: the node's firmware, and the variables that each guest keeps beside its root disk.

fleet chooses the firmware and copies its template itself. libvirt would create a file that the worker cannot read.

| when                          | the guest's variables                                                  |
|-------------------------------|------------------------------------------------------------------------|
| create, rebuild               | are the template, unless the folder has some already                   |
| fork, snapshot                | are copied with `read_variables`                                       |
| any move on a shared folder   | stay where they are                                                    |
| any move on a network disk    | are sent ahead, or come from the pool; see `saved_variables.py`        |
| migration with a copied disk  | are sent ahead; see `travelling_variables.py`                          |
| move of the root disk         | follow it; see `moved_variables.py`                                    |
| delete                        | go with the folder. libvirt is never allowed to delete them            |
"""

import hashlib
import json
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, Final
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import DomainSpec
from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.hypervisor.libvirt.xml.domain import UefiFiles
from fleet.model.driver_errors import Fault, HypervisorError, file_errors, refused
from fleet.model.image import Firmware
from fleet.storage.files import is_present, make_folder
from fleet.storage.home import VARIABLES

# libvirt changes a file's owner, but not its mode. Only the worker and QEMU can pass through INSTANCES_PATH.
VARIABLES_MODE: Final = 0o644
# Where distributions and operators describe firmware (QEMU's docs/interop/firmware.json). The later folder wins.
DESCRIPTOR_FOLDERS: Final = (Path("/usr/share/qemu/firmware"), Path("/etc/qemu/firmware"))
PACKAGES: Final = {"x86_64": "ovmf", AARCH64: "qemu-efi-aarch64"}
READS_MAX: Final = 10
_CLOCK_TICK_SECONDS_MAX: Final = 1.0
_SECURE_BOOT: Final = frozenset({"secure-boot", "enrolled-keys", "requires-smm"})


@dataclass(frozen=True, slots=True)
class UefiFirmware:
    code: Path
    template: Path  # empty variables


def find_firmware(host: Host, folders: Sequence[Path] = DESCRIPTOR_FOLDERS) -> UefiFirmware | None:
    """Return the first installed firmware without Secure Boot, in the order of the descriptors' names."""
    descriptors = {path.name: path for folder in folders for path in folder.glob("*.json")}
    for name in sorted(descriptors):
        with suppress(OSError, ValueError, LookupError, TypeError):  # an empty file is the way to hide a descriptor
            if firmware := _described(json.loads(descriptors[name].read_bytes()), host):
                return firmware
    return None


def _described(descriptor: Any, host: Host) -> UefiFirmware | None:
    if "uefi" not in descriptor["interface-types"] or _SECURE_BOOT.intersection(descriptor["features"]):
        return None
    targets = [target for target in descriptor["targets"] if target["architecture"] == host.arch]
    if not any(fnmatch(host.machine, pattern) for target in targets for pattern in target["machines"]):
        return None
    code = descriptor["mapping"]["executable"]
    template = descriptor["mapping"]["nvram-template"]
    if {code["format"], template["format"]} != {"raw"}:
        return None
    firmware = UefiFirmware(Path(code["filename"]), Path(template["filename"]))
    return firmware if firmware.code.is_file() and firmware.template.is_file() else None


def require_firmware(host: Host, folders: Sequence[Path]) -> UefiFirmware:
    firmware = find_firmware(host, folders)
    if firmware is None:
        raise refused(f"this node has no UEFI firmware without Secure Boot; install {PACKAGES.get(host.arch, 'one')}")
    return firmware


def prepare_uefi(folder: Path, spec: DomainSpec, host: Host, descriptors: Sequence[Path]) -> UefiFiles | None:
    """Give a UEFI guest its variables, unless it has some. None: the guest boots with BIOS."""
    variables = folder / VARIABLES
    is_required = spec.firmware is Firmware.UEFI or host.arch == AARCH64  # arm64 has no BIOS
    with file_errors(f"the UEFI variables of {spec.name} cannot be written"):
        if not is_required and not is_present(variables):  # a rebuilt ledger may not know the guest's image
            return None
        firmware = require_firmware(host, descriptors)
        if not is_present(variables):
            write_variables(folder, firmware.template.read_bytes(), replace=False)
        require_layout(variables.stat().st_size, firmware)
        with suppress(PermissionError):  # it belongs to QEMU, so it got its mode before an earlier start
            variables.chmod(variables.stat().st_mode | VARIABLES_MODE)
    return UefiFiles(firmware.code, variables)


def require_layout(size_bytes: int, firmware: UefiFirmware) -> None:
    """Builds of the firmware for different flash sizes cannot read each other's variables."""
    expected_bytes = firmware.template.stat().st_size
    if size_bytes != expected_bytes:
        raise refused(
            f"the guest's UEFI variables have {size_bytes} bytes, and this node's firmware needs {expected_bytes} "
            f"({firmware.code}); install the firmware of the guest's previous node"
        )


def read_variables(folder: Path) -> bytes | None:
    """Return the current variables of the guest that has this folder, running or not. None: it boots with BIOS.

    QEMU writes each change to the file at once. Two equal readings show that none was under way.
    """
    path = folder / VARIABLES
    with file_errors("the guest's UEFI variables cannot be read"):
        if not is_present(path):
            return None
        for _ in range(READS_MAX):
            content = path.read_bytes()
            with path.open("rb") as file:
                if hashlib.file_digest(file, "sha256").digest() == hashlib.sha256(content).digest():
                    return content
    raise HypervisorError(Fault.REFUSED, "the guest keeps changing its UEFI variables", transient=True)


def version_of(file: Path) -> str | None:
    """Return a text that each later write changes. None: there is none, so only a reading can tell."""
    try:
        status = file.stat()
    except OSError:
        return None
    # A second write within one tick of the file system's clock would leave the time as it is.
    if abs(time.time() - status.st_mtime) <= _CLOCK_TICK_SECONDS_MAX:
        return None
    return f"{status.st_ino} {status.st_mtime_ns}"


def write_variables(folder: Path, content: bytes, *, replace: bool = True) -> None:
    """Write the variables of a guest that does not run, atomically. Without `replace`, existing ones stay."""
    temporary = folder / f"{uuid4()}.new"
    with file_errors("the guest's UEFI variables cannot be written"):
        if not is_present(folder):
            make_folder(folder)
        try:
            with temporary.open("wb") as file:
                file.write(content.rstrip(b"\0"))  # most of arm64's 64 MiB is padding, and stays a hole
                file.truncate(len(content))
                file.flush()
                os.fsync(file.fileno())
            temporary.chmod(VARIABLES_MODE)
            if replace:
                temporary.replace(folder / VARIABLES)
            else:
                with suppress(FileExistsError):
                    (folder / VARIABLES).hardlink_to(temporary)
        finally:
            temporary.unlink(missing_ok=True)


def with_code(xml: str, code: str) -> str:
    """Rewrite a definition for the firmware of another node, which may have it at another path."""
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    system = domain.find("os[loader][nvram]")
    if system is None:
        return xml
    if not code:
        raise refused("the other node has no UEFI firmware")
    # A newer libvirt adds what it has learned from this node's descriptors.
    system.attrib.pop("firmware", None)
    system[:] = [part for part in system if part.tag != "firmware"]
    for part in system:
        if part.tag == "loader":
            part.text = code
        elif part.tag == "nvram":
            part.attrib.pop("template", None)
            part.attrib.pop("templateFormat", None)
    return ET.tostring(domain, encoding="unicode")
