"""The identity of a data disk. Its name is not enough: a disk that was added anew is another disk.

| a disk that                                     | has                                    |
|-------------------------------------------------|----------------------------------------|
| was created with its instance, from an image    | no id, which is an identity of its own |
| was added later, or came empty beside a copy    | a new id                               |
| is a copy: of a snapshot's disk, or in a fork   | the id of the original                 |
| is being removed, so that it may return empty   | a new id                               |

The ids lie beside the list of disks, in the instance, its domain and its snapshots.
"""

from collections.abc import Collection, Iterable, Mapping

from fleet.model.disks import Disk

DiskIds = Mapping[str, str]  # by the name of the disk


def renewed(ids: DiskIds, names: Iterable[str], instance_uuid: str, moment_us: int) -> DiskIds:
    return {**ids, **dict.fromkeys(names, f"{instance_uuid}@{moment_us}")}


def copied(ids: DiskIds, names: Collection[str], originals: DiskIds | None) -> DiskIds:
    """Give the named disks the identity of their originals. None: those were not recorded, so nothing changes."""
    if originals is None:
        return ids
    untouched = {name: disk_id for name, disk_id in ids.items() if name not in names}
    return untouched | {name: disk_id for name, disk_id in originals.items() if name in names}


def of_listed(ids: DiskIds, disks: Iterable[Disk]) -> DiskIds:
    return {disk.name: ids[disk.name] for disk in disks if disk.name in ids}
