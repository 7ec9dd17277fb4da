"""Listing and purging what fleet has put into a storage pool. The functions raise OSError.

A purge deletes nothing under a name that a guest can use. A migration or a create on shared storage puts a marker into
its folder first, which changes the stamp. So either step 2 notices that operation, or the operation gets a new folder.

| step                                         | after a kill                                             |
|----------------------------------------------|----------------------------------------------------------|
| 1. rename to `UUID.withdrawn-ID`             | the entry is whole, and a repeat checks everything again |
| 2. compare the stamp; rename back if changed | likewise                                                 |
| 3. rename to `UUID.purging-ID`, and delete   | the rest is listed under the same id                     |
"""

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.model.domains.driver_errors import refused
from fleet.model.storage.leftovers import ENTRY_NAME, UUID_CHARACTERS, AsideReason, PoolEntry, PoolPage, is_note
from fleet.storage import kept_disks
from fleet.storage.directory.disk_files import all_disk_files, disk_name_of
from fleet.storage.files import files_in, is_present, rename_durably
from fleet.storage.footprints import CHANGED, footprint_of, require_unchanged
from fleet.storage.pool import STAGING_PREFIX

PAGE_FOLDERS: Final = 100


def read_page(pool: Path, start: str) -> PoolPage:
    names = sorted(path.name for path in files_in(pool) if path.name >= start and ENTRY_NAME.fullmatch(path.name))
    entries = []
    for name in names[:PAGE_FOLDERS]:
        top = pool / name
        if top.is_symlink():  # an operator made it, and it leads out of the pool
            continue
        kept = kept_disks.disk_of(top) if is_note(name) else None
        if kept is not None:
            with suppress(FileNotFoundError):  # it was removed just now
                entries.append(PoolEntry(name, (), footprint_of(kept), str(kept)))
            continue
        is_folder = top.is_dir()
        disk_files = {top: all_disk_files(top) if is_folder else []}
        if is_folder and len(name) == UUID_CHARACTERS:
            disk_files |= {file: [file] for file in disk_files[top]}
            disk_files |= {staging: [] for staging in files_in(top, f"{STAGING_PREFIX}*")}
        for path, files in disk_files.items():
            disks = tuple(sorted(set(map(disk_name_of, files))))
            with suppress(FileNotFoundError):  # it was removed just now
                entries.append(PoolEntry(str(path.relative_to(pool)), disks, footprint_of(path)))
    return PoolPage(str(pool), tuple(entries), names[PAGE_FOLDERS] if len(names) > PAGE_FOLDERS else None)


def withdraw(pool: Path, name: str, stamp: str, leftover_id: str) -> Path:
    """Take an entry out of every guest's reach, and return the path to `erase`."""
    listed = pool / name
    withdrawn = pool / f"{name[:UUID_CHARACTERS]}.{AsideReason.WITHDRAWN}-{leftover_id}"
    purging = withdrawn.with_suffix(f".{AsideReason.PURGING}-{leftover_id}")
    if listed == purging:
        return purging
    with suppress(FileNotFoundError):  # a concurrent purge is ahead
        require_unchanged(listed, stamp)
        rename_durably(listed, withdrawn)
        if footprint_of(withdrawn).stamp != stamp:
            if not is_present(listed):
                rename_durably(withdrawn, listed)
            raise refused(CHANGED)
        rename_durably(withdrawn, purging)
    return purging


def erase(path: Path) -> None:
    with suppress(FileNotFoundError):  # a concurrent purge is ahead
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
