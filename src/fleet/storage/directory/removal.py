"""Removing a folder in which another program may have protected a file."""

import shutil
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

from fleet.model.storage.leftovers import AsideReason
from fleet.storage.files import rename_durably
from fleet.telemetry import get_logger

_log = get_logger(__name__)


def remove_or_set_aside(folder: Path, guest_folder: Path) -> None:
    """The files that this user may not delete become a leftover of the guest. A repeat may cure any other OSError."""
    try:
        with suppress(FileNotFoundError):
            shutil.rmtree(folder)
    except PermissionError as error:
        shutil.rmtree(folder, ignore_errors=True)
        kept = guest_folder.with_name(f"{guest_folder.name}.{AsideReason.UNDELETABLE.suffix(uuid4().hex)}")
        rename_durably(folder, kept)
        _log.warning("disk.undeletable", instance_id=guest_folder.name, path=str(kept), reason=str(error))
