"""Recognises that QEMU could not lock a guest's file.

libvirt has no error code for a conflict, but passes on QEMU's text (`block/file-posix.c`), which is never translated.
"""

import re
from pathlib import PurePath
from typing import Final

from fleet.model.domains.driver_errors import Fault, HypervisorError

# ENOLCK means that the storage has no locks at all, so waiting would not help.
_CONFLICT: Final = re.compile(r'Failed to (?:get (?:shared )?"[^"]+" lock|lock byte \d+\b)(?!: No locks available)')
_FILE: Final = re.compile(r"Is another process using the image \[(.+?)\]\?")


def lock_conflict(message: str) -> HypervisorError | None:
    """None: libvirt's message has another cause."""
    conflict = _CONFLICT.search(message)
    if conflict is None:
        return None
    file = _FILE.search(message)
    name = PurePath(file[1]).name if file else "a file of the guest"
    detail = f"another host or process has locked {name} (QEMU: {conflict[0]})"
    return HypervisorError(Fault.DISK_LOCKED, detail, by_request=True)  # the node is not at fault
