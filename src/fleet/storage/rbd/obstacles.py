"""What an admin or a backup tool can attach to an image, so that Ceph refuses to change it. fleet undoes none of it.

| attachment                   | Ceph refuses                         | fleet                                       |
|------------------------------|--------------------------------------|---------------------------------------------|
| a snapshot, or a clone of it | the removal, with ENOTEMPTY          | sets the image aside (`parts.py`)           |
| membership in a group        | the removal, with EMLINK             | likewise                                    |
| `rbd migration prepare`      | the removal, with EBUSY              | likewise                                    |
| `rbd lock add`               | each write, a rename and the removal | waits before it opens or changes the disk   |
| `rbd mirror image demote`    | the same                             | refuses to open or change the disk          |

The functions raise OSError. They return the cause and the remedy, or None if nothing is attached.
"""

import errno
import shlex
from typing import Final

from fleet.storage.rbd.forks import fork_copies_of, is_fork_snapshot
from fleet.storage.rbd.images import BASE_SNAPSHOT, RbdImages
from fleet.storage.rbd.mirroring import MirrorRole, non_primary_problem
from fleet.storage.rbd.names import GuestImage

REMOVAL_REFUSALS: Final = frozenset({errno.ENOTEMPTY, errno.EMLINK, errno.EBUSY})  # EBUSY is also that of a watcher
_LIBRBD_LOCK: Final = "auto "  # begins the id of the lock that every writer takes, and that the next writer breaks


def obstacle_to_writing(images: RbdImages, name: str) -> str | None:
    for lock in images.locks(name):
        if not lock.id.startswith(_LIBRBD_LOCK):
            location = images.location(name)
            release = shlex.join(["rbd", "lock", "rm", location, lock.id, lock.holder])
            return f"another program has locked {location}; if it has ended, run `{release}`"
    return None


def obstacle_to_removal(images: RbdImages, name: str) -> str | None:
    location = images.location(name)
    try:
        info = images.info(name)
    except FileNotFoundError:  # a killed create or remove has left only the name
        return None
    if info.mirror_role is MirrorRole.NON_PRIMARY:
        return non_primary_problem(location)
    if info.is_migrating:
        return f"Ceph is migrating {location}; finish that with `rbd migration execute` and `rbd migration commit`"
    if info.group is not None:
        return f"{location} is in the RBD group {info.group}; take it out with `rbd group image rm`"
    if info.snapshot_count:
        foreign = [snapshot for snapshot in images.snapshots(name) if not _is_own_snapshot(images, name, snapshot)]
        if foreign:
            problem = f"{location} has the snapshot {foreign[0]}, which fleet has not made"
            return f"{problem}; `rbd snap ls` lists all, and their owner must remove them"
        if len(images.clones(name)) > len(fork_copies_of(images, name)):
            return f"{location} has a clone; flatten each image that `rbd children --all` lists"
    return obstacle_to_writing(images, name)


def _is_own_snapshot(images: RbdImages, name: str, snapshot: str) -> bool:
    is_base = GuestImage.parse(name) is None
    return snapshot == BASE_SNAPSHOT if is_base else is_fork_snapshot(images, snapshot)
