"""The UEFI variables of a guest whose root disk is in a shared pool that holds no files.

QEMU uses a file on its node. The pool has a copy, for the node that takes the guest over.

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
from fleet.model.driver_errors import file_errors
from fleet.storage.files import is_present
from fleet.storage.guests import GuestStorage
from fleet.storage.pool import GuestVolumes

_NOTE: Final = "nvram.saved"  # has the version of the file that the pool has, so an idle node never asks the pool


def save(root: GuestVolumes) -> None:
    content = None if root.folder_is_in_pool else read_variables(root.folder)
    if content is not None:
        with file_errors("the guest's UEFI variables cannot be saved", transient=True):
            (root.folder / _NOTE).unlink(missing_ok=True)
            root.save_variables(content)


def save_changes(root: GuestVolumes, file: Path) -> None:
    """`file` is the one that QEMU writes to. After a move of the root disk, it can be in another pool's folder."""
    note = root.folder / _NOTE
    with file_errors("the guest's UEFI variables cannot be saved", transient=True):
        if not is_present(file):
            return
        version = version_of(file)
        if is_present(note) and note.read_text() == version:
            return
        content = read_variables(file.parent)
        if content is not None:
            root.save_variables(content)
        if version is not None:
            note.write_text(version)


def load(root: GuestVolumes) -> None:
    """Only for a guest that has no process on this node."""
    with file_errors("the guest's UEFI variables cannot be read", transient=True):
        content = root.saved_variables()
    if content is not None and content != read_variables(root.folder):
        write_variables(root.folder, content)


def drop_local_folders(storage: GuestStorage, uuid: str) -> None:
    """This asks no pool, so it works on a node that the pool has blocked."""
    for pool in storage.pools.names:
        volumes = storage.volumes(uuid, pool)
        if not volumes.folder_is_in_pool:
            shutil.rmtree(volumes.folder, ignore_errors=True)
