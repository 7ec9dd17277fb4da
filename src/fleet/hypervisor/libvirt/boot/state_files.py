"""The files of a `FirmwareState` in the folder of a guest's root disk."""

import os
from pathlib import Path
from typing import Final
from uuid import uuid4

from fleet.hypervisor.libvirt.boot.firmware import read_variables
from fleet.model.domains.driver_errors import file_errors, refused
from fleet.storage.files import fresh, is_present, make_folder, rename_durably
from fleet.storage.firmware_state import FirmwareState
from fleet.storage.home import TPM_STATE

SECRET_MODE: Final = 0o600


def read_state(folder: Path) -> FirmwareState:
    return FirmwareState(variables=read_variables(folder), tpm=read_tpm_copy(folder))


def unpack_state(content: bytes | None) -> FirmwareState:
    try:
        return FirmwareState.unpack(content)
    except ValueError as error:
        raise refused(f"the saved state of the guest's TPM is damaged: {error}") from error


def read_tpm_copy(folder: Path) -> bytes | None:
    with file_errors("the copy of the guest's TPM cannot be read", transient=True):
        try:
            return fresh(folder / TPM_STATE).read_bytes()
        except FileNotFoundError:
            return None


def write_tpm_copy(folder: Path, content: bytes) -> None:
    """An equal copy stays, because its time tells a restore and a pool whether the guest has changed it."""
    if content == read_tpm_copy(folder):
        return
    temporary = folder / f"{uuid4()}.new"
    with file_errors("the copy of the guest's TPM cannot be written", transient=True):
        if not is_present(folder):
            make_folder(folder)
        try:
            temporary.touch(mode=SECRET_MODE, exist_ok=False)
            with temporary.open("wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file)
            rename_durably(temporary, folder / TPM_STATE)
        finally:
            temporary.unlink(missing_ok=True)
