"""A guest's user data, and what the ledger tells its node about it."""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment
from fleet.model.lifecycle import InstanceState
from fleet.model.power.rescue import Rescue

USER_DATA_BYTES_MAX = 65_536
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0b\x0e-\x1f\x7f-\x9f]")  # all but tabs, line ends and page breaks


def parse_user_data(value: str) -> str:
    if len(value.encode()) > USER_DATA_BYTES_MAX:
        raise ValueError(f"must be at most {USER_DATA_BYTES_MAX // 1024} KiB")
    if found := _CONTROL_CHARACTER.search(value):
        line = value.count("\n", 0, found.start()) + 1
        raise ValueError(f"must not hold control characters; line {line} has U+{ord(found[0]):04X}")
    return value.removeprefix("\ufeff")  # cloud-init would not find the header behind a BOM


def user_data_digest(user_data: str) -> str:
    return hashlib.sha256(user_data.encode()).hexdigest()


@dataclass(frozen=True, slots=True)
class Guest:
    uuid: str
    namespace: str
    node_id: int
    state: InstanceState
    facts: Mapping[str, Any]  # `InstanceView.guest`
    next_size: Mapping[str, Any]
    memory_mb: int
    updated_at_us: int
    revision: int
    disk_gb: int
    sleeping: bool = False
    adopted: bool = False
    name: str = ""
    pause_reason: str | None = None
    panicked: bool = False
    lost_user_data_sha256: str | None = None  # the ledger was rebuilt, and only the guest's seed has its user data
    hardware: Assignment = NO_HARDWARE  # that its charge holds
    data_disks: tuple[Disk, ...] = ()
    unconfirmed_disks: tuple[str, ...] = ()  # see `InstanceView`
    has_disk_move: bool = False
    rescue: Rescue | None = None
    pool: str = DEFAULT_POOL  # of the root disk
