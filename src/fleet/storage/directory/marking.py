"""`fleet node mark-pool`: prepares the folder of a storage pool, and writes the marker that puts it online.

A marker on an empty mount point would hide the pool's disks and fill another file system. So every doubt is a refusal.
"""

import os
import re
import stat
import time
from pathlib import Path
from typing import Final

from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import StorageOffline
from fleet.storage.directory.folders import MARKER_FILE, PoolFolders, PoolMarker
from fleet.storage.footprints import GUEST_FOLDER
from fleet.storage.mounted_folder import network_file_system
from fleet.storage.pool import NotMarked
from fleet.sysfs.mounts import device_of, mount_of
from fleet.time_limit import TimeLimit

MARK_SECONDS: Final = 20.0
FSTAB: Final = Path("/etc/fstab")
_EXPECTED_ENTRIES: Final = (".*", "lost+found", MARKER_FILE, f"{GUEST_FOLDER}*")


def mark_pool(pools: PoolFolders, name: str, *, any_file_system: bool = False, again: bool = False) -> bool:
    """Return whether the folder was changed. Raises NotMarked."""
    folder = pools.path_of(name)
    note = pools.notes / f"pool-{name}.marked"  # local, so it is there while the pool is not

    def mark_folder() -> bool:
        access = pools.path_of(DEFAULT_POOL).stat()
        new_marker = None
        if (folder / MARKER_FILE).exists():
            pools.valid_marker(name)
            if pools.is_shared(name) and folder.stat().st_uid != access.st_uid:
                raise NotMarked(f"another user id uses {folder}; give the user sf the same id on all nodes")
        elif note.exists() and not again:
            raise NotMarked(f"{folder} lacks the marker that pool {name} had; mount it, or give --again for a new disk")
        else:
            new_marker = PoolMarker(name, marked_at=time.time())
            _make_folder(pools, new_marker, any_file_system=any_file_system)
        is_changed = _copy_access(access, folder)
        if new_marker:
            new_marker.write(folder)
        if not note.exists():
            note.touch(exist_ok=False)
        return is_changed or new_marker is not None

    try:
        return TimeLimit(MARK_SECONDS).run(mark_folder)
    except StorageOffline as offline:
        raise NotMarked(str(offline)) from offline
    except TimeoutError as error:
        raise NotMarked(f"{folder} or INSTANCES_PATH does not answer; repair its server or network") from error
    except PermissionError as error:
        remedy = "export it with no_root_squash" if os.geteuid() == 0 else "run this as root"
        raise NotMarked(f"pool {name} cannot be marked: {error}; {remedy}") from error
    except OSError as error:
        raise NotMarked(f"pool {name} cannot be marked: {error}") from error


def _make_folder(pools: PoolFolders, marker: PoolMarker, *, any_file_system: bool) -> None:
    folder = Path(os.path.realpath(pools.path_of(marker.pool)))
    missing = [path for path in (folder, *folder.parents) if not path.exists()]
    existing = missing[-1].parent if missing else folder
    os.statvfs(existing)  # triggers an automount
    mount = mount_of(existing)
    mount_point = Path(mount.mountpoint if mount else "/")
    for expected in _fstab_mount_points():
        if folder.is_relative_to(expected) and not mount_point.is_relative_to(expected):
            raise NotMarked(f"{expected} is in {FSTAB}, but is not mounted; mount it")
    pools.require_own_file_system(marker, device_of(str(existing)))
    if not any_file_system:
        remedy = "mount the pool, or give --any-file-system if that is intended"
        if mount_point == Path("/"):
            raise NotMarked(f"{folder} is on the root file system; {remedy}")
        if pools.is_shared(marker.pool) and network_file_system(str(existing)) is None:
            raise NotMarked(f"pool {marker.pool} is shared, but {folder} is on a local file system; {remedy}")
    for path in reversed(missing):
        path.mkdir(exist_ok=True)
        path.chmod(0o755)
    for entry in folder.iterdir():
        if not any(map(entry.match, _EXPECTED_ENTRIES)):
            problem = f"{folder} holds other files, such as {entry.name}, whose users would be locked out"
            raise NotMarked(f"{problem}; name a new folder inside it in NODE_STORAGE_POOLS")


def _fstab_mount_points() -> list[Path]:
    text = os.fsdecode(FSTAB.read_bytes()) if FSTAB.exists() else ""
    mount_points = re.findall(r"^[ \t]*[^#\s]\S*[ \t]+(/\S*)", text, re.MULTILINE)
    return [Path(path.replace(r"\040", " ")) for path in mount_points]


def _copy_access(wanted: os.stat_result, folder: Path) -> bool:
    """Return whether the folder had another owner or mode."""
    found = folder.stat()
    if (found.st_uid, found.st_gid, found.st_mode) == (wanted.st_uid, wanted.st_gid, wanted.st_mode):
        return False
    os.chown(folder, wanted.st_uid, wanted.st_gid)
    folder.chmod(stat.S_IMODE(wanted.st_mode))
    return True
