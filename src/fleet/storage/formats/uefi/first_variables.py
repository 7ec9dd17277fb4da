"""The UEFI variables that a guest begins with: after an import, and after a reset.

An import knows neither the node's firmware nor its keys. So it sends a bare store, which the node lays out:

| the source has                   | the import sends                           | the guest gets                     |
|----------------------------------|--------------------------------------------|------------------------------------|
| variables, of any flash size     | these, with entries if they name no loader | exactly these; no key is added     |
| none, and needs a boot entry     | only boot entries                          | the node's template, with those    |
| none, and boots from `EFI/BOOT`  | nothing                                    | the node's template                |
"""

from contextlib import suppress
from pathlib import Path
from typing import Final
from uuid import UUID

from fleet.storage.formats.qcow2 import QCOW2_HEADER, Qcow2Header, Qcow2Tables
from fleet.storage.formats.uefi.boot_entries import entry_for, has_only_entries, loader_entries, with_entries
from fleet.storage.formats.uefi.loaders import vendor_loaders
from fleet.storage.formats.uefi.variable_store import (
    FOR_FIRMWARE,
    BadStore,
    Variable,
    bare_store,
    data_of,
    variables_in,
    with_variables,
)

KEPT_ENTRIES_MAX: Final = 16
KEPT_ENTRY_BYTES_MAX: Final = 2048

_FLEET: Final = UUID("5d0c6f0e-3b1a-4c57-9a43-f1ee7b007e5e")
_RESET: Final = "FleetReset"


def for_import(root_disk: Path, arch: str, source_variables: bytes | None) -> bytes | None:
    """`root_disk` is the qcow2 file that the import has written. Raises BadStore for `source_variables`."""
    variables = [] if source_variables is None else variables_in(source_variables)
    if not loader_entries(variables):
        with root_disk.open("rb") as file:
            header = Qcow2Header.parse(file.read(QCOW2_HEADER.size))
            loaders = vendor_loaders(Qcow2Tables(file, root_disk.stat().st_size, header).read_disk, arch)
        variables = with_entries(variables, [entry_for(loader) for loader in loaders])
    return bare_store(variables) if variables else None


def laid_out(imported: bytes, template: bytes) -> bytes:
    """Return the flash file for the bare store of an import. Raises BadStore."""
    variables = variables_in(imported)
    if has_only_entries(variables):
        variables = with_entries(variables_in(template), loader_entries(variables))
    return with_variables(template, variables)


def after_reset(former: bytes, template: bytes, reset_id: str) -> bytes:
    """Return the template with the guest's entries for its loaders, without which it might not boot.

    The variables note `reset_id`, where no operating system sees it. So the note goes wherever they go.
    """
    entries = []
    with suppress(BadStore):  # a reset is the remedy for that
        entries = [entry for entry in loader_entries(variables_in(former)) if len(entry) <= KEPT_ENTRY_BYTES_MAX]
    note = Variable(vendor=_FLEET, name=_RESET, attributes=FOR_FIRMWARE, data=reset_id.encode())
    return with_variables(template, [*with_entries(variables_in(template), entries[:KEPT_ENTRIES_MAX]), note])


def has_had_reset(content: bytes, reset_id: str) -> bool:
    try:
        return data_of(variables_in(content), _FLEET, _RESET) == reset_id.encode()
    except BadStore:
        return False
