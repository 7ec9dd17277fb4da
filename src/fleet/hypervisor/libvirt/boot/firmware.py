"""UEFI: the node's firmware, and the variables that each guest keeps beside its root disk.

fleet chooses the firmware and copies its template itself. libvirt would create a file that the worker cannot read.

| when                          | the guest's variables                                                  |
|-------------------------------|------------------------------------------------------------------------|
| create, rebuild               | are the template, unless the folder has some already                   |
| import                        | are laid out in the template; see `formats/uefi/first_variables.py`    |
| `--reset-variables`           | become the template at the next boot; see `firmware_change.py`         |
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
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.hypervisor.libvirt.xml.firmware import UefiFiles
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors, refused, unfit_request
from fleet.model.guest_devices import GuestFirmware
from fleet.model.image import Firmware
from fleet.storage.files import is_present, make_folder, sync_folder
from fleet.storage.formats.uefi import first_variables
from fleet.storage.formats.uefi.variable_store import BadStore, has_keys, is_bare, platform_key, with_checks_off
from fleet.storage.home import VARIABLES

# libvirt changes a file's owner, but not its mode. Only the worker and QEMU can pass through INSTANCES_PATH.
VARIABLES_MODE: Final = 0o644
# Where distributions and operators describe firmware (QEMU's docs/interop/firmware.json). The later folder wins.
DESCRIPTOR_FOLDERS: Final = (Path("/usr/share/qemu/firmware"), Path("/etc/qemu/firmware"))
PACKAGES: Final = {"x86_64": "ovmf", AARCH64: "qemu-efi-aarch64"}
READS_MAX: Final = 10
_CLOCK_TICK_SECONDS_MAX: Final = 1.0
# Secure Boot needs all three. arm64 has no SMM, so its guests could rewrite their keys.
_SECURE_BOOT: Final = frozenset({"secure-boot", "enrolled-keys", "requires-smm"})


@dataclass(frozen=True, slots=True)
class UefiFirmware:
    code: Path
    template: Path  # the variables of a new guest; for Secure Boot, they hold the keys


def find_firmware(
    host: Host, folders: Sequence[Path] = DESCRIPTOR_FOLDERS, *, secure: bool = False
) -> UefiFirmware | None:
    """Return the first installed firmware of this kind, in the order of the descriptors' names."""
    descriptors = {path.name: path for folder in folders for path in folder.glob("*.json")}
    for name in sorted(descriptors):
        with suppress(OSError, ValueError, LookupError, TypeError):  # an empty file is the way to hide a descriptor
            if firmware := _described(json.loads(descriptors[name].read_bytes()), host, secure=secure):
                return firmware
    return None


def _described(descriptor: Any, host: Host, *, secure: bool) -> UefiFirmware | None:
    wanted_features = _SECURE_BOOT if secure else frozenset()
    if "uefi" not in descriptor["interface-types"] or _SECURE_BOOT & {*descriptor["features"]} != wanted_features:
        return None
    targets = [target for target in descriptor["targets"] if target["architecture"] == host.arch]
    if not any(fnmatch(host.machine, pattern) for target in targets for pattern in target["machines"]):
        return None
    code = descriptor["mapping"]["executable"]
    template = descriptor["mapping"]["nvram-template"]
    if {code["format"], template["format"]} != {"raw"}:
        return None
    firmware = UefiFirmware(Path(code["filename"]), Path(template["filename"]))
    if not firmware.code.is_file() or not firmware.template.is_file():
        return None
    return firmware if not secure or has_keys(firmware.template.read_bytes()) else None


def require_firmware(host: Host, folders: Sequence[Path], *, secure: bool = False) -> UefiFirmware:
    firmware = find_firmware(host, folders, secure=secure)
    if firmware is None:
        kind = "with Secure Boot and enrolled keys" if secure else "without Secure Boot"
        raise refused(f"this node has no UEFI firmware {kind}; install {PACKAGES.get(host.arch, 'one')}")
    return firmware


def prepare_uefi(folder: Path, spec: DomainSpec, host: Host, descriptors: Sequence[Path]) -> UefiFiles | None:
    """For a disk that arrives: give it variables if it has booted with UEFI, and has none. None: it boots with BIOS."""
    if not _has_uefi_disk(folder, spec, host):
        return None
    return _prepare(folder, host, descriptors, secure=spec.virtual_hardware.firmware is GuestFirmware.SECURE)


def prepare_boot(
    folder: Path, spec: DomainSpec, host: Host, descriptors: Sequence[Path], present: GuestFirmware | None = None
) -> UefiFiles | None:
    """For a guest without memory: the changes that its owner has asked for take effect. None: it boots with BIOS.

    `present` is the firmware of its domain, if it has one.
    """
    wanted = spec.virtual_hardware.firmware if present is None else next_firmware(spec, present)
    if wanted is GuestFirmware.BIOS or (wanted is None and not _has_uefi_disk(folder, spec, host)):
        return None
    secure = wanted is GuestFirmware.SECURE
    if spec.variables_reset and spec.starts:
        former = read_variables(folder) or b""
        if not first_variables.has_had_reset(former, spec.variables_reset):
            template = require_firmware(host, descriptors, secure=secure).template
            with _store_errors():
                _replace(folder, first_variables.after_reset(former, template.read_bytes(), spec.variables_reset))
    if wanted is GuestFirmware.UEFI:
        _end_secure_boot(folder, host, descriptors, was_secure=present is GuestFirmware.SECURE)
    return _prepare(folder, host, descriptors, secure=secure)


def next_firmware(spec: DomainSpec, present: GuestFirmware) -> GuestFirmware:
    """A record that names no firmware keeps that of the definition, which an operator may have edited."""
    return spec.virtual_hardware.firmware or present


def _end_secure_boot(folder: Path, host: Host, descriptors: Sequence[Path], *, was_secure: bool) -> None:
    """Debian 12's plain firmware obeys keys too. Keys that a plain guest has enrolled by itself stay in force."""
    content = read_variables(folder) or b""
    key = platform_key(content)
    if key is None or not has_keys(content):
        return
    secure = find_firmware(host, descriptors, secure=True)
    with _store_errors():
        if was_secure or (secure is not None and key == platform_key(secure.template.read_bytes())):
            _replace(folder, with_checks_off(content))


def require_keys(folder: Path, uuid: str) -> None:
    """Keys are never added to a guest's variables: that would lock a disk whose key the TPM has sealed."""
    if not has_keys(read_variables(folder) or b""):
        update = f"fleet instance update {uuid}"
        raise unfit_request(
            "the guest's UEFI variables have no keys, or Secure Boot is off in them, so it would boot any system; "
            f"replace them with `{update} --reset-variables`, or keep them with `{update} --firmware uefi`"
        )


def _has_uefi_disk(folder: Path, spec: DomainSpec, host: Host) -> bool:
    if spec.firmware is Firmware.UEFI or host.arch == AARCH64:  # arm64 has no BIOS
        return True
    with file_errors(f"the UEFI variables of {spec.name} cannot be read"):
        # A rebuilt ledger may not know the guest's image.
        return spec.virtual_hardware.firmware is None and is_present(folder / VARIABLES)


def _prepare(folder: Path, host: Host, descriptors: Sequence[Path], *, secure: bool) -> UefiFiles:
    variables = folder / VARIABLES
    firmware = require_firmware(host, descriptors, secure=secure)
    with _store_errors():
        if not is_present(variables):
            write_variables(folder, firmware.template.read_bytes(), replace=False)
        elif variables.stat().st_size < firmware.template.stat().st_size and is_bare(variables.read_bytes()):
            _replace(folder, first_variables.laid_out(variables.read_bytes(), firmware.template.read_bytes()))
        require_layout(variables.stat().st_size, firmware)
        with suppress(PermissionError):  # it belongs to QEMU, so it got its mode before an earlier start
            variables.chmod(variables.stat().st_mode | VARIABLES_MODE)
    return UefiFiles(firmware.code, variables, is_secure=secure)


def _replace(folder: Path, content: bytes) -> None:
    write_variables(folder, content)
    sync_folder(folder)


@contextmanager
def _store_errors() -> Iterator[None]:
    try:
        with file_errors("the guest's UEFI variables cannot be written"):
            yield
    except BadStore as error:
        raise unfit_request(f"the guest's UEFI variables do not fit this node's firmware: {error}") from error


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
