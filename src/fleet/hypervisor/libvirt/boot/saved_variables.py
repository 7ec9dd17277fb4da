"""The UEFI variables of a guest whose root disk is in a shared pool that holds no files.

QEMU uses a file on its node. The pool has a copy, for the node that takes the guest over. That copy is a packed
`FirmwareState`, so it includes the state of a TPM, whose local file follows the same rules.

| when                                           | what happens                                       |
|------------------------------------------------|----------------------------------------------------|
| the file has changed (`variable_copies.py`)    | `save_changes` copies the file to the pool         |
| a fork; a move of the root disk into the pool  | `save` does so at once                             |
| a node defines the domain, or lacks the file   | `load` writes the file from the copy               |
| a migration                                    | the file is sent ahead (`travelling_variables.py`) |
| the domain has left the node                   | `drop_local_folders`                               |
"""

import shutil
from pathlib import Path
from typing import Final

from fleet.hypervisor.libvirt.boot.firmware import read_variables, version_of, write_variables
from fleet.hypervisor.libvirt.boot.state_files import read_state, read_tpm_copy, unpack_state, write_tpm_copy
from fleet.model.domains.driver_errors import file_errors
from fleet.storage.files import is_present
from fleet.storage.firmware_state import FirmwareState
from fleet.storage.guests import GuestStorage
from fleet.storage.home import TPM_STATE, VARIABLES
from fleet.storage.pool import GuestVolumes

_NOTE: Final = "nvram.saved"  # has the version of the file that the pool has, so an idle node never asks the pool


def save(root: GuestVolumes) -> None:
    content = None if root.folder_is_in_pool else read_state(root.folder).packed()
    if content is not None:
        with file_errors("the guest's UEFI variables cannot be saved", transient=True):
            (root.folder / _NOTE).unlink(missing_ok=True)
            root.save_variables(content)


def save_changes(root: GuestVolumes, file: Path | None) -> None:
    """`file` is the one that QEMU writes to, if any. After a move of the root disk, it can be in another pool."""
    note = root.folder / _NOTE
    with file_errors("the guest's UEFI variables cannot be saved", transient=True):
        if file is not None and not is_present(file):
            return
        version = _version_of_all([path for path in (file, root.folder / TPM_STATE) if path and is_present(path)])
        if is_present(note) and note.read_text() == version:
            return
        variables = read_variables(root.folder if file is None else file.parent)  # a BIOS guest may keep some
        content = FirmwareState(variables=variables, tpm=read_tpm_copy(root.folder)).packed()
        if content is not None:
            root.save_variables(content)
        if version is not None:
            note.write_text(version)


def is_saved(root: GuestVolumes) -> bool:
    """Whether the pool has had the present files of the folder. This does not ask the pool."""
    if root.folder_is_in_pool:
        return True
    note = root.folder / _NOTE
    with file_errors("the guest's UEFI variables cannot be read", transient=True):
        files = [path for path in (root.folder / VARIABLES, root.folder / TPM_STATE) if is_present(path)]
        return is_present(note) and note.read_text() == _version_of_all(files)


def tpm_in_pool(root: GuestVolumes) -> bytes | None:
    """Return the state that another node would find."""
    return read_tpm_copy(root.folder) if root.folder_is_in_pool else _saved_state(root).tpm


def load(root: GuestVolumes) -> None:
    """Only for a guest that has no process on this node."""
    saved = _saved_state(root)
    if saved.tpm is not None:
        write_tpm_copy(root.folder, saved.tpm)
    if saved.variables is not None and saved.variables != read_variables(root.folder):
        write_variables(root.folder, saved.variables)


def load_missing(root: GuestVolumes) -> None:
    """For a guest with a TPM, which may run. A later save would otherwise drop the missing part from the pool."""
    if root.folder_is_in_pool or read_tpm_copy(root.folder) is not None:
        return
    saved = _saved_state(root)
    if saved.variables is not None:
        write_variables(root.folder, saved.variables, replace=False)
    if saved.tpm is not None:
        write_tpm_copy(root.folder, saved.tpm)


def _saved_state(root: GuestVolumes) -> FirmwareState:
    with file_errors("the guest's UEFI variables cannot be read", transient=True):
        return unpack_state(root.saved_variables())


def _version_of_all(files: list[Path]) -> str | None:
    versions = [version_of(file) for file in files]
    return None if None in versions else " ".join(map(str, versions))


def drop_local_folders(storage: GuestStorage, uuid: str) -> None:
    """This asks no pool, so it works on a node that the pool has blocked."""
    for pool in storage.pools.names:
        volumes = storage.volumes(uuid, pool)
        if not volumes.folder_is_in_pool:
            shutil.rmtree(volumes.folder, ignore_errors=True)
