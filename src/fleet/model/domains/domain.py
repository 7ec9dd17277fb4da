"""Domains: the virtual machines that a hypervisor runs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from enum import StrEnum
from typing import Any, Self

from fleet.model.disks import DEFAULT_POOL, Disk, disks_from_json, pools_with_files, with_root
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment
from fleet.model.instances.protection import Protector
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.lifecycle import RestartPolicy
from fleet.model.power.rescue import Rescue
from fleet.model.storage.disk_identity import DiskIds

WITHOUT_PAGE_REPORTING = "guests_without_page_reporting"  # the metric that lists such guests by uuid and name
GUESTS_LISTED_MAX = 100


class DomainState(StrEnum):
    RUNNING = "running"
    PAUSED = "paused"
    CRASHED = "crashed"
    MIGRATING_IN = "migrating_in"
    SHUTTING_DOWN = "shutting_down"
    SHUT_OFF = "shut_off"
    UNKNOWN = "unknown"

    @property
    def holds_capacity(self) -> bool:
        """A domain holds its vCPUs and memory while its process may exist. Disks occupy space in every state."""
        return self is not DomainState.SHUT_OFF


class StopCause(StrEnum):
    GUEST = "guest"  # the guest powered off, on request or by itself
    FORCED = "forced"
    CRASHED = "crashed"
    PANICKED = "panicked"  # only in a worker's report: the domain still holds the guest that has panicked
    BLOCKED = "blocked"  # only in a worker's report: it has ended the guest, because Ceph has blocked the host
    SAVED = "saved"  # its memory is in a file
    HOST = "host"  # the host restarted, or the domain has never run


class PauseReason(StrEnum):
    """Why a guest's vCPUs stand still although its process exists. The names are libvirt's."""

    USER = "user"  # `virsh suspend`
    IO_ERROR = "io_error"  # usually a full disk on its node
    WATCHDOG = "watchdog"
    DUMP = "dump"
    SNAPSHOT = "snapshot"
    FROM_SNAPSHOT = "from_snapshot"
    POSTCOPY_FAILED = "postcopy_failed"
    API_ERROR = "api_error"
    UNKNOWN = "unknown"
    SUSPENDED = "suspended"  # the guest has suspended itself to memory
    PANICKED = "panicked"  # the definition of an adopted guest preserves it after a panic
    SHUTTING_DOWN = "shutting_down"  # the guest has powered off, but its process does not end


@dataclass(frozen=True, slots=True, kw_only=True)
class DomainRecord:
    """The part of an instance that an update can change, as its domain keeps it for a rebuild of the ledger."""

    name: str
    request: StoredRequest  # without the name, the size and the user data
    revision: int | None
    protected: bool = False
    protected_by: Protector | None = None  # stored(0.5.0): its domains record none
    user_data_sha256: str = ""
    disk_ids: DiskIds | None = None  # stored(0.3.0): its domains record none


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestTraits:
    """How a guest was made, so that each later domain of it is made likewise. `Domain` explains the fields."""

    has_uefi: bool = False
    had_tpm: bool = False
    own_disk: bool = False
    seed_version: int = 1
    has_new_machine_id: bool = False

    def as_facts(self) -> dict[str, Any]:
        """The ledger keeps each field that differs from its default among the guest's facts."""
        return {
            part.name: getattr(self, part.name) for part in fields(self) if getattr(self, part.name) != part.default
        }


class HasRecord:
    """A base of the classes that have each field of `DomainRecord`. The fields are flat, as node calls send them."""

    __slots__ = ()

    @property
    def record(self) -> DomainRecord:
        return DomainRecord(**{part.name: getattr(self, part.name) for part in fields(DomainRecord)})


@dataclass(frozen=True, slots=True, kw_only=True)
class Domain(HasRecord):
    uuid: str
    name: str  # the instance's name if owned
    state: DomainState
    vcpus: int  # without those that a resize has released
    memory_mb: int  # the balloon size
    disk_gb: int  # as requested
    owned: bool  # managed by fleet
    pool: str = DEFAULT_POOL  # of the root disk
    data_disks: tuple[Disk, ...] = ()  # in its stored definition
    detached_disks: tuple[str, ...] = ()  # those that its running guest has released, or has no port for
    has_free_port: bool = field(default=True, compare=False)  # its running guest can take one more disk
    disk_occupied_mb: int | None = None  # in the default pool; None: unknown
    real_disk_gb: int | None = None  # read from the disk, and only for a comparison; None: unknown
    real_data_disks_gb: Mapping[str, int] = field(default_factory=dict, hash=False)  # likewise, by name
    lacks_root_file: bool = False  # likewise
    gpu_uuids: tuple[str, ...] = ()
    rss_kb: int | None = None
    free_page_reporting: bool | None = None  # False: memory that the guest frees is not returned to the host
    stopped_by: StopCause | None = None
    is_defined: bool | None = None  # only of a paused domain; False: transient, like an unfinished incoming copy
    paused_by: PauseReason | None = None  # None also for a pause that is part of a start, a save or a migration
    adopted: bool = False
    hypervisor_name: str = field(default="", compare=False)  # as virsh shows it
    request: StoredRequest = field(default_factory=StoredRequest, compare=False)  # kept for rebuilding the ledger
    image_sha256: str = field(default="", compare=False)
    pci_addresses: tuple[str, ...] = ()  # host devices that are passed through
    revision: int | None = field(default=None, compare=False)  # of its `DomainRecord`; None: it has none
    protected: bool = field(default=False, compare=False)
    protected_by: Protector | None = field(default=None, compare=False)
    user_data_sha256: str = field(default="", compare=False)
    disk_ids: DiskIds | None = field(default=None, compare=False)  # None: not recorded
    macs: tuple[str, ...] = field(default=(), compare=False)
    own_disk: bool = field(default=False, compare=False)  # it comes from a snapshot, and has no base
    has_uefi: bool = field(default=False, compare=False)
    # See `model/domains/present_virtual_hardware.py`.
    present_hardware: Mapping[str, Any] = field(default_factory=dict, compare=False)
    had_tpm: bool = field(default=False, compare=False)  # a state was made for it, even if the device is off now
    seed_version: int = field(default=1, compare=False)  # see `model/networks/interfaces.py`
    has_new_machine_id: bool = field(default=False, compare=False)  # its seed replaces the id of its original
    rescue: Rescue | None = field(default=None, compare=False)  # the one whose system it runs
    hardware: Assignment = NO_HARDWARE  # what fleet has given it
    device_ports: Mapping[str, str] = field(default_factory=dict, compare=False)  # of `hardware`, by address
    device_serials: Mapping[str, str] = field(default_factory=dict, compare=False)  # likewise, if they have one
    allowed_cpus: str = field(default="", compare=False)  # the CPU list on which any of its threads may run; empty: all
    is_bound_to_cell: bool = field(default=False, compare=False)  # stored(0.3.0): it bound the memory strictly

    @property
    def disks(self) -> tuple[Disk, ...]:
        return with_root(self.disk_gb, self.data_disks, self.pool)

    @property
    def pools(self) -> tuple[str, ...]:
        return pools_with_files(self.disks)

    @property
    def restarts(self) -> bool:
        """Whether its record has the policy `on-failure`."""
        return bool(self.request.get("restart") == RestartPolicy.ON_FAILURE)

    @property
    def is_unfinished(self) -> bool:
        """Whether its first start or its arrival is under way, so that the guest has never run here."""
        return self.is_defined is False and self.paused_by is None

    @property
    def is_sleepy(self) -> bool:
        return bool(self.request.get("sleep_after_idle_seconds"))

    @property
    def lacks_device_ports(self) -> bool:
        return any(device.address not in self.device_ports for device in self.hardware.devices)

    @property
    def may_learn_serials(self) -> bool:
        """The host sees a disk's serial number only while no guest runs with that disk."""
        is_lacking = any(address not in self.device_serials for address in self.hardware.addresses)
        return is_lacking and self.state is DomainState.SHUT_OFF

    @property
    def has_devices(self) -> bool:
        return bool(self.hardware.groups or self.gpu_uuids or self.pci_addresses)

    @property
    def locks_memory(self) -> bool:
        """Whether all its memory is set aside for it, so that it has none to share or to give back."""
        return bool(self.hardware or self.pci_addresses)

    def disk_named(self, name: str) -> Disk | None:
        return next((disk for disk in self.disks if disk.name == name), None)

    def contradicts(self, held: Assignment) -> bool:
        """Whether it has other hardware than its charge. A stopped guest may have none, as after a move."""
        return self.hardware != held and (bool(self.hardware) or self.state is DomainState.RUNNING)

    @property
    def traits(self) -> GuestTraits:
        return GuestTraits(
            has_uefi=self.has_uefi and not self.adopted,
            had_tpm=self.had_tpm,
            own_disk=self.own_disk,
            seed_version=self.seed_version,
            has_new_machine_id=self.has_new_machine_id,
        )

    @classmethod
    def from_json(cls, entry: Mapping[str, Any]) -> Self:
        lists = {name: tuple(entry.get(name, ())) for name in ("gpu_uuids", "pci_addresses", "macs", "detached_disks")}
        lists["data_disks"] = disks_from_json(entry.get("data_disks"))
        hardware = Assignment.from_json(entry.get("hardware", {}))
        protector = Protector(entry["protected_by"]) if entry.get("protected_by") else None
        enums = {"state": DomainState(entry["state"]), "protected_by": protector}
        return cls(**{**entry, **lists, **enums, "hardware": hardware})


@dataclass(frozen=True, slots=True, kw_only=True)
class DomainSums:
    """Totals of the owned domains, unless named foreign. Dedicated vCPUs and memory in huge pages are left out."""

    vcpus: int
    memory_mb: int
    foreign_vcpus: int
    foreign_memory_mb: int
    own_disk_occupied_mb: int | None  # None if any one is unknown
    total: int
    active: int
    rss_kb: int = 0


def sum_domains(known: Sequence[Domain]) -> DomainSums:
    own = [domain for domain in known if domain.owned]
    own_active = [domain for domain in own if domain.state.holds_capacity]
    foreign = [domain for domain in known if not domain.owned and domain.state.holds_capacity]
    occupied = [domain.disk_occupied_mb for domain in own if domain.disk_occupied_mb is not None]
    return DomainSums(
        vcpus=sum(domain.vcpus for domain in own_active if not domain.hardware.cores),
        memory_mb=sum(domain.memory_mb for domain in own_active if not domain.hardware.page_size_mb),
        foreign_vcpus=sum(domain.vcpus for domain in foreign),
        foreign_memory_mb=sum(domain.memory_mb for domain in foreign),
        own_disk_occupied_mb=sum(occupied) if len(occupied) == len(own) else None,
        total=len(own),
        active=len(own_active),
        rss_kb=sum(domain.rss_kb or 0 for domain in own_active),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationEndpoint:
    """Where another node's hypervisor sends a guest."""

    uri: str
    guests: str = ""  # a directory there, like `images`
    images: str = ""
    pools: Mapping[str, str] = field(default_factory=dict)  # the directory of each further storage pool
    networks: Mapping[str, tuple[str, str]] = field(default_factory=dict)  # name: (kind, source), default first
    shared_cpus: str = ""  # the CPU list for guests without dedicated cores; empty: all
    unshared_cells: tuple[int, ...] = ()  # the NUMA cells that have none of these CPUs
    network_access: Mapping[str, str] = field(default_factory=dict)  # by pool; see `Pool.network_access`


@dataclass(frozen=True, slots=True)
class ComparedNode:
    node_id: int
    name: str
    backend: str
    state: str
    reported: Mapping[str, str]  # the unresolved differences of the last comparison: kinds by uuid
    is_charged: bool
    registered_at_us: int
