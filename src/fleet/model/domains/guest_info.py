"""What a node reports about one guest."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from fleet.model.domains.board import FIRST_BOARD_VERSION
from fleet.model.domains.domain import GuestTraits


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestInfo:
    machine: str = ""
    traits: GuestTraits = field(default_factory=GuestTraits)
    cpu_features: tuple[str, ...] = ()  # what a migration needs of the other node; see `model/domains/cpu_features.py`
    cpu_model: str = ""  # in its definition; empty: it gets the processor of its host at each start
    cpu_is_flexible: bool = False  # it is off, and would boot without `cpu_features` too
    panic_device: bool = False
    board_version: int = FIRST_BOARD_VERSION
    sata_disks: tuple[str, ...] = ()  # by name
    addresses: tuple[str, ...] = ()  # they appear while the guest boots
    ports: Mapping[str, str] = field(default_factory=dict)  # {"22": "127.0.0.1:40001"}; new after each start
    macs: tuple[str, ...] | None = None  # None: a simulated guest has no interfaces
    networks: tuple[str, ...] = ()  # those of its node that it is on
    host_name: str = ""  # in its seed
    seed_utc_offset_seconds: int | None = None
    io_thread: bool = False  # a start on this node puts its disks on the I/O thread
    # See `model/domains/present_virtual_hardware.py`.
    virtual_hardware: Mapping[str, str | bool] = field(default_factory=dict)
    tpm_trouble: str = ""  # a value of `TpmTrouble`
