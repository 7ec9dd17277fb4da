"""compat(0.4.0): tells its workers before a download how much room the disks of a snapshot need."""

from contextlib import suppress
from typing import Final

from fleet.config import Settings
from fleet.model.disk_snapshot import DiskSnapshot
from fleet.model.errors import Conflict
from fleet.model.image import ImageFormat
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.storage.formats.image_file import BadImage, read_facts
from fleet.storage.formats.qcow2 import unpacked_bytes
from fleet.time_limit import TimeLimit

_LIMIT: Final = TimeLimit(2.0)  # a store that hangs must not hold up a node's call


def unpacked_sizes(settings: Settings, snapshot: DiskSnapshot) -> dict[str, int]:
    """Return the bytes by disk name, or nothing if the store is slow or damaged. The node checks each download too."""

    def measure() -> dict[str, int]:
        store = DiskSnapshotStore(settings)
        sizes = {}
        for name, content in snapshot.disk_contents.items():
            with store.open(snapshot, snapshot.part_of(name)) as file:
                if read_facts(file, name, content.size_bytes).format is ImageFormat.QCOW2:
                    sizes[name] = unpacked_bytes(file, content.size_bytes)
        return sizes

    with suppress(TimeoutError, OSError, Conflict, BadImage):
        return _LIMIT.run(measure)
    return {}
