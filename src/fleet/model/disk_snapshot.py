"""A disk snapshot: a complete copy of an instance's disk on the control plane.

Users call it a snapshot. In the code that word alone means the scheduler's cached view of the nodes.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from fleet.model.descent import Descent
from fleet.model.image import Firmware

EVERY_SECONDS_MIN: Final = 60
EVERY_SECONDS_MAX: Final = 366 * 86_400
KEEP_DEFAULT: Final = 7
KEEP_MAX: Final = 1000


class DiskSnapshotState(StrEnum):
    CREATING = "creating"  # it counts only while its operation is unfinished
    READY = "ready"
    DELETED = "deleted"  # the row stays until the files are gone


class Part(StrEnum):
    DISK = "disk"
    VARIABLES = "variables"  # of UEFI


@dataclass(frozen=True, slots=True)
class Content:
    size_bytes: int
    sha256: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSnapshot:
    uuid: str
    name: str
    namespace: str
    instance_uuid: str
    instance_name: str
    operation_uuid: str  # that takes it
    cpus: int
    memory_mb: int
    disk_gb: int
    image: str
    image_id: str | None  # None: the instance had no registered image
    firmware: Firmware
    scheduled: bool
    rotating: bool  # a later scheduled snapshot may replace it
    state: DiskSnapshotState = DiskSnapshotState.CREATING
    frozen: bool = False  # a guest agent had frozen the file systems
    size_bytes: int = 0  # while it is being created: what its upload has reserved
    sha256: str = ""
    variables_size_bytes: int = 0
    variables_sha256: str = ""
    created_at_us: int = 0
    taken_at_us: int | None = None  # when the copy began
    descent: Descent = ()  # of the disk at that time; empty: unknown

    @property
    def contents(self) -> dict[Part, Content]:
        contents = {Part.DISK: Content(self.size_bytes, self.sha256)}
        if self.variables_size_bytes:
            contents[Part.VARIABLES] = Content(self.variables_size_bytes, self.variables_sha256)
        return contents

    @property
    def stored_bytes(self) -> int:
        return self.size_bytes + self.variables_size_bytes
