"""The definition of a guest, as the control plane gives it to a node."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Self

from fleet.model.disks import DEFAULT_POOL, Disk, pools_with_files, with_root
from fleet.model.domains.board import FIRST_BOARD_VERSION
from fleet.model.domains.domain import Domain, HasRecord
from fleet.model.domains.driver_errors import Fault, HypervisorError, unfit_request
from fleet.model.domains.shared_cpu import HOST_MODEL, SharedCpu
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment
from fleet.model.image import Firmware, Image, ImageFormat
from fleet.model.instances.protection import Protector
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.networks.interfaces import Interface
from fleet.model.storage.disk_identity import DiskIds
from fleet.model.virtual_hardware import DRIVE_COUNT, VirtualHardware


@dataclass(frozen=True, slots=True, kw_only=True)
class DomainSpec(HasRecord):
    uuid: str  # of the instance
    name: str
    cpus: int
    memory_mb: int
    disk_gb: int  # of the root disk
    pool: str = DEFAULT_POOL  # of the root disk
    data_disks: tuple[Disk, ...] = ()
    unconfirmed_disks: tuple[str, ...] = ()  # their files may be missing or smaller, because a change was cut short
    image: str = ""
    gpus: int = 0
    gpu_profile: str = ""
    gpu_uuids: tuple[str, ...] = ()  # exactly these cards or slices; empty on a node that only counts its GPUs
    gpu_addresses: Mapping[str, str] = field(default_factory=dict)  # PCI addresses of whole cards, by uuid
    gpu_holders: Mapping[str, str] = field(default_factory=dict)  # the `CardHolder` of cards that the host uses
    hardware: Assignment = NO_HARDWARE
    namespace: str = ""
    starts: bool = True  # False: `create` only defines the domain
    reuses_disk: bool = False  # all its disks hold data already
    reused_disks: tuple[str, ...] = ()  # these do
    boot: Image | None = None  # None: an empty disk, unless it has `own_disk`
    own_disk: bool = False  # the disk comes from a snapshot and has no base; `boot` matters only if it is a kernel
    own_firmware: Firmware = Firmware.BIOS  # what boots such a disk
    had_tpm: bool = False  # a TPM was made for its disk, so only its owner may have another made
    cdroms: tuple[Image | None, ...] = ()  # by drive; None, or no entry: the drive is empty
    ssh_keys: tuple[str, ...] = ()
    user_data: str = ""
    networks: tuple[str, ...] = ()  # empty: the node's first network
    interfaces: tuple[Interface, ...] = ()  # one for each network; empty: version 1 of `model/networks/interfaces.py`
    gateway_routes: bool = False  # whether its seed may be of version 3
    portable_seed: bool = False  # whether it may be of version 5
    new_machine_id: bool = False  # it is a clone, whose seed replaces the /etc/machine-id of its original
    host_name: str = ""  # in the seed of an existing guest; empty: made from `name`
    seed_utc_offset_seconds: int | None = None  # of its seed's dates; stored(0.3.0): None is the node's own zone
    machine: str = ""  # a versioned machine type; empty: the node's newest
    cpu_model: str = HOST_MODEL  # a value of CPU_MODEL
    shared_cpu: SharedCpu | None = None  # for `common`; None: it is unknown, so the guest gets the host's model
    cpu_controls: tuple[str, ...] = ()  # features on top of a named model
    board_version: int = FIRST_BOARD_VERSION
    virtio_disks: tuple[str, ...] = ()  # data disks that a new domain has on virtio, whatever its `disk_bus`
    panic_device: bool = False  # stored(0.1.0): its guests have none, and never get one
    request: StoredRequest = field(default_factory=StoredRequest)  # stored in the domain for a rebuild of the ledger
    revision: int | None = None  # this and the next three are stored likewise
    protected: bool = False
    protected_by: Protector | None = None
    user_data_sha256: str = ""
    disk_ids: DiskIds | None = None  # see `DomainRecord`

    @property
    def disks(self) -> tuple[Disk, ...]:
        return with_root(self.disk_gb, self.data_disks, self.pool)

    @property
    def pools(self) -> tuple[str, ...]:
        return pools_with_files(self.disks)

    @property
    def disks_with_data(self) -> tuple[Disk, ...]:
        return tuple(disk for disk in self.disks if self.reuses_disk or disk.name in self.reused_disks)

    @property
    def needed_image(self) -> Image | None:
        """The image whose files the node must have."""
        if self.own_disk and self.boot is not None and self.boot.format is not ImageFormat.KERNEL:
            return None
        return self.boot

    @property
    def firmware(self) -> Firmware:
        if self.own_disk:
            return self.own_firmware
        if self.boot is not None:
            return self.boot.firmware
        return self.virtual_hardware.disk_firmware or Firmware.BIOS

    @property
    def virtual_hardware(self) -> VirtualHardware:
        return VirtualHardware.of(self.request)

    @property
    def variables_reset(self) -> str:
        """The id of a pending reset of its UEFI variables, if any."""
        return self.request.get("variables_reset", "")

    def cdrom_in(self, drive: int) -> Image | None:
        """Drives count from 1."""
        return dict(enumerate(self.cdroms, start=1)).get(drive)

    def with_cdrom(self, drive: int, cdrom: Image | None) -> Self:
        cdroms = [self.cdrom_in(number) for number in range(1, DRIVE_COUNT + 1)]
        cdroms[drive - 1] = cdrom
        return replace(self, cdroms=tuple(cdroms))

    def require_vcpus(self, limit: int | None) -> None:
        if limit is not None and self.cpus > limit:
            raise unfit_request(f"{self.name} asks for {self.cpus} vCPUs, one domain may have {limit}")

    def require_match(self, domain: Domain) -> None:
        """Check that an existing domain comes from an earlier attempt of the same create; its name may differ."""
        actual = (domain.vcpus, domain.memory_mb, domain.disk_gb, list(domain.gpu_uuids))
        wanted = (self.cpus, self.memory_mb, self.disk_gb, list(self.gpu_uuids))
        if actual != wanted or not domain.owned or domain.adopted:
            text = "a domain {} exists with {} vCPUs, {} MiB, {} GiB, GPUs {}; asked for {}, {}, {}, {}"
            raise HypervisorError(Fault.DOMAIN_DIFFERS, text.format(self.uuid, *actual, *wanted))
        if {disk.name: disk.pool for disk in domain.disks} != {disk.name: disk.pool for disk in self.disks}:
            raise HypervisorError(Fault.DOMAIN_DIFFERS, f"a domain {self.uuid} exists with other data disks or pools")
