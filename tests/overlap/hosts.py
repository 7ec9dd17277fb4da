"""A model of libvirt and of the guests' folders. It follows the libvirt driver in `fleet.hypervisor`.

A disk has its own size and content (`disks.py`), and a domain its own vCPUs and memory. A definition from the ledger
gives them to a new disk or domain. After that, only the calls of the driver change them, as the real ones would.
"""

from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from fleet.hypervisor import hardware_rules
from fleet.hypervisor.contract import DEFAULT_GRACE
from fleet.model.console.console_log import ConsolePart
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.domains.domain import DomainState, GuestTraits, MigrationEndpoint, PauseReason, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, raise_if_cancelled, refused
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.domains.tpm import TpmTrouble
from fleet.model.hardware.hardware import HardwareOffer
from fleet.model.image import ImageFormat
from fleet.model.instances.sizes import GuestSizes, Size
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.nodes.abilities import Abilities
from fleet.model.nodes.features import Feature
from fleet.model.operations.progress import never
from fleet.model.power.idleness import Activity
from fleet.model.power.rescue import Rescue
from fleet.model.shutdown import CutCause
from fleet.model.storage.disk_move import stale_suffix
from fleet.model.virtual_hardware import with_cdrom, without_empty_end
from tests.overlap import hardware
from tests.overlap.disks import Disk, History
from tests.overlap.guests import Guest, Shape
from tests.overlap.host_copies import HostCopies
from tests.overlap.host_firmware import HostFirmware
from tests.overlap.host_migrations import HostMigrations, Transfer
from tests.overlap.pools import Folder, Pool
from tests.overlap.violation import Violation

# The pauses inside long calls.
POLLS = ("copying", "saving", "stopping", "growing", "migrating", "defining", "plugging", "releasing", "unlinking")
POLLS += ("pivoting", "pivoted", "rescuing", "downloading")
MACHINE = "pc-q35-7.2"
LEASE_SECONDS = 90  # of NFS 4
LOCKED = "another host has locked the disk"


@dataclass(eq=False, kw_only=True)
class Host(HostCopies, HostFirmware, HostMigrations):
    name: str
    pools: dict[str, Pool]
    peers: dict[str, "Host"]  # by migration URI
    numbers: Iterator[int]  # for the histories of disks
    poll: Callable[[str], None]  # lets others act in the middle of a long call
    clock: Callable[[], float]
    scratch: Path
    before_restore: Callable[["Host", str, History], None]  # a guest is about to get this disk in place of its own
    copies: set[str] = field(default_factory=set)  # the guests that have a copy for a snapshot here
    unavailable_isos: set[str] = field(default_factory=set)  # by name
    tpm_users: set[str] = field(default_factory=set)  # the guests that have run here with a TPM
    offer: HardwareOffer | None = None
    is_on: bool = True
    refuses_to_boot: bool = False
    meets_live_locks: bool = False  # only a restored ledger may need QEMU's lock to keep a guest from running twice
    guests: dict[str, Guest] = field(default_factory=dict)
    transfers: dict[str, Transfer] = field(default_factory=dict)

    @property
    def uri(self) -> str:
        return f"qemu+tls://{self.name}/system"

    @property
    def folders(self) -> dict[str, Folder]:
        return self.pools[DEFAULT_POOL].folders

    def all_folders(self) -> list[tuple[str, Folder]]:
        return [entry for pool in self.pools.values() for entry in pool.folders.items()]

    # What happens without a worker.

    def power_off(self, lease_seconds: int = LEASE_SECONDS) -> None:
        self.is_on = False
        for uuid, guest in list(self.guests.items()):
            pool = self.root_pool(uuid)
            if pool.storage and guest.state is DomainState.RUNNING and uuid in pool.folders:
                pool.folders[uuid].lock = (self.name, self.clock() + lease_seconds)
            self.halt(uuid, StopCause.HOST)
            if not guest.is_saved:  # libvirt forgets why a guest stopped
                guest.stopped_by = StopCause.HOST

    def power_on(self) -> None:
        self.is_on = True
        for uuid in list(self.transfers):
            self.advance_transfer(uuid)  # they ended with the power
        for _name, folder in self.all_folders():
            if folder.lock and folder.lock[0] == self.name:
                folder.lock = None

    def let_guests_write(self) -> None:
        """A running guest soon has data on a new disk, and data that its latest snapshot lacks."""
        for uuid, guest in self.guests.items():
            for disk in guest.spec.disks if guest.state is DomainState.RUNNING else ():
                file = self.file(uuid, disk)
                if file and disk.name not in guest.detached and not file.history[-1].startswith("write "):
                    self.put_file(uuid, disk, file.after(self._entry("write")))

    def halt(self, uuid: str, cause: StopCause) -> None:
        guest = self.guests.get(uuid)
        if guest is None or not guest.is_active:
            return
        guest.state = DomainState.SHUT_OFF
        guest.is_carrier = False
        guest.is_in_rescue = False
        guest.mirror_key = None
        guest.stopped_by = cause
        guest.saved_spec = guest.spec if cause is StopCause.SAVED else None
        if cause is not StopCause.SAVED:
            guest.live = guest.defined
            guest.detached = frozenset()
            guest.asked_for = frozenset()
        if not guest.is_defined:
            del self.guests[uuid]

    def disk(self, uuid: str) -> Disk | None:
        return self.root_pool(uuid).files(uuid).get(ROOT)

    def history(self, uuid: str) -> History | None:
        disk = self.disk(uuid)
        return disk and disk.history

    def disk_gb(self, uuid: str) -> int | None:
        """Return the size of a domain's disk. That of a foreign one is outside the folders, and never changes."""
        guest = self.guests[uuid]
        if guest.adopted or not guest.owned:
            return guest.spec.disk_gb
        disk = self.disk(uuid)
        return disk and disk.size_gb

    def write(self, uuid: str, kind: str = "write") -> None:
        for disk in self.guests[uuid].spec.disks:
            if file := self.file(uuid, disk):
                self.put_file(uuid, disk, file.after(self._entry(kind)))

    # The driver's contract.

    def domains(self):
        return [guest.describe() for guest in self.guests.values()]

    def max_vcpus(self):
        return 255

    def abilities(self):
        return Abilities(
            version="9.0.0",
            machines=(MACHINE,),
            networks=("lan", "dmz"),
            landing=MigrationEndpoint(uri=self.uri),
            features=(Feature.SNAPSHOTS, Feature.UEFI, Feature.TPM),
        )

    def guest(self, uuid):
        if uuid not in self.guests:
            return GuestInfo()
        spec = self.guests[uuid].spec
        return GuestInfo(
            machine=MACHINE,
            traits=GuestTraits(seed_version=2, own_disk=spec.own_disk, had_tpm=spec.had_tpm),
            virtual_hardware={"tpm": True} if self.guests[uuid].has_tpm else {},
            tpm_trouble=TpmTrouble.MISSING if spec.had_tpm and self._lacks_tpm(uuid) else "",
        )

    def activity(self):
        return {uuid: Activity() for uuid, guest in self.guests.items() if guest.state is DomainState.RUNNING}

    def console(self, uuid, offset, limit):
        return ConsolePart(b"", 0)

    def create(self, spec, progress=None):
        if spec.uuid in self.guests:
            spec.require_match(self.guests[spec.uuid].describe())
            self.guests[spec.uuid].is_defined = True
        else:
            self._create_new(spec)
        for disk in spec.disks_with_data:
            if disk.name in spec.unconfirmed_disks:
                self.grow_disk(spec.uuid, disk.name, disk.size_gb)

    def _create_new(self, spec):
        self.require_online(*spec.pools)
        hardware.require_present(self.offer, spec.hardware)
        for disk in spec.disks_with_data:
            if disk.name not in spec.unconfirmed_disks and self.file(spec.uuid, disk) is None:
                raise refused(f"disk {disk.name} is not on this node")
        folder = self.pools[spec.pool].folders.get(spec.uuid, Folder())
        has_own_disk = folder.disk is not None and folder.own_disk
        if spec.own_disk and not has_own_disk:
            raise refused("the disk comes from a snapshot and is not on this node")
        spec = replace(spec, own_disk=has_own_disk)
        self._mark_creating(spec)
        self.pools[DEFAULT_POOL].folder(spec.uuid)  # its home
        for disk in spec.disks:
            self.write_blank(spec.uuid, disk)
        failure = refused("QEMU did not start") if self.refuses_to_boot else None
        if failure is None and spec.starts:
            failure = self._lock_conflict(spec.uuid)
        if failure is not None:
            for pool in set(spec.pools) - {disk.pool for disk in spec.disks_with_data}:
                if not self.pools[pool].storage or self.has_own_copy(spec.uuid, pool):
                    del self.pools[pool].folders[spec.uuid]
            raise failure
        shape = Shape(spec.cpus, spec.memory_mb)
        self.guests[spec.uuid] = Guest(spec=spec, live=shape, defined=shape, cdroms=_cdroms_of(spec))
        self._put_firmware(spec)
        if spec.virtual_hardware.tpm:
            self.provide_tpm(spec)
        if spec.starts and not self._lacks_tpm(spec.uuid):
            self.start(spec.uuid)

    def save(self, uuid, progress, cancelled):
        if uuid in self.guests and self.guests[uuid].state is DomainState.RUNNING and not cancelled():
            self.poll("saving")
            self.halt(uuid, StopCause.SAVED)
        if uuid not in self.guests or not self.guests[uuid].is_saved:
            raise refused("the guest was not saved, because it has stopped or the sleep was cancelled")

    def start(self, uuid, progress=None):
        guest = self._existing(uuid)
        if guest.state is DomainState.RUNNING:
            return
        if uuid in self.transfers or not guest.is_defined:
            raise refused("the domain is being migrated")
        self.require_online(*guest.spec.pools)
        if not guest.adopted and not all(self.file(uuid, disk) for disk in guest.spec.disks):
            raise refused("the guest's disk is missing")
        self._require_lock(uuid)
        if guest.state is DomainState.CRASHED:
            self.halt(uuid, StopCause.FORCED)
        hardware.require_present(self.offer, guest.spec.hardware)
        self._use_tpm(uuid)
        if guest.is_saved:
            guest.spec = replace(guest.saved_spec, hardware=guest.spec.hardware)
        guest.state = DomainState.RUNNING
        guest.stopped_by = None
        guest.starts += 1
        self.write(uuid)

    def start_from_cdrom(self, uuid, progress=None):
        if not any((self._existing(uuid).cdroms or ())[:1]):
            raise refused("the guest has no CD-ROM in drive 1")
        self.start(uuid)

    def fetch_image(self, image, progress, cancelled):
        if image.format is ImageFormat.ISO:
            self.poll("downloading")
            raise_if_cancelled(cancelled)
            if image.name in self.unavailable_isos:
                raise refused(f"image {image.name} is not there any more")

    def put_virtual_hardware(self, spec):
        guest = self._existing(spec.uuid)
        if not guest.is_active and not guest.is_saved:
            guest.cdroms = _cdroms_of(spec)
            self._put_firmware(spec)
        is_reset = not spec.variables_reset or self.has_reset_variables(spec.uuid, spec.variables_reset)
        has_firmware = is_reset and guest.has_tpm == spec.virtual_hardware.tpm
        return has_firmware and spec.virtual_hardware.drives == (guest.cdroms is not None)

    def change_cdrom(self, spec, drive):
        guest = self._existing(spec.uuid)
        if guest.is_saved or guest.is_in_rescue or spec.uuid in self.transfers:
            raise Violation("a CD-ROM changes at the wrong time", spec.name)
        if guest.is_active and guest.cdroms is None:
            return False
        cdrom = spec.cdrom_in(drive)
        guest.cdroms = tuple(with_cdrom(guest.cdroms or (), drive, cdrom.name if cdrom else ""))
        return True

    def assign(self, spec):
        guest = self._existing(spec.uuid)
        domain = guest.describe()
        if hardware_rules.is_assigned(domain, spec):
            return
        hardware_rules.require_assignable(domain, spec, has_process=guest.is_active, is_saved=guest.is_saved)
        guest.spec = replace(guest.spec, hardware=spec.hardware)
        if hardware_rules.takes_size(domain, spec):
            guest.defined = Shape(spec.cpus, spec.memory_mb)
            guest.live = guest.defined

    def rescue(self, spec, progress, cancelled):
        guest = self._existing(spec.uuid)
        if guest.is_saved or (guest.is_active and not guest.is_in_rescue):
            raise refused("the guest is running or asleep")
        self.start(spec.uuid)
        guest.is_in_rescue = True
        guest.rescue = Rescue(image=spec.boot.name, disk_gb=spec.disk_gb)
        self.root_pool(spec.uuid).folder(spec.uuid).has_rescue_disk = True
        self.poll("rescuing")
        raise_if_cancelled(cancelled)
        if not guest.is_in_rescue:
            raise refused("the rescue system ended while it booted")

    def is_in_rescue(self, uuid):
        return uuid in self.guests and self.guests[uuid].is_in_rescue

    def remove_rescue(self, uuid, pool):
        if self.is_in_rescue(uuid):
            self.halt(uuid, StopCause.FORCED)
        self.require_online(pool)
        if uuid in self.pools[pool].folders:
            self.pools[pool].folders[uuid].has_rescue_disk = False

    def resume(self, uuid):
        if uuid in self.guests and self.guests[uuid].describe().paused_by:
            self.start(uuid)

    def has_room_again(self, uuid):
        return uuid in self.guests and self.guests[uuid].describe().paused_by is PauseReason.IO_ERROR

    def resume_after_full_pool(self, uuid):
        if self.has_room_again(uuid) and uuid not in self.transfers and self.guests[uuid].mirror_key is None:
            self.resume(uuid)

    def end_panic(self, uuid, *, resume):
        guest = self.guests.get(uuid)
        if guest is None or guest.state is not DomainState.CRASHED:
            return
        if resume:
            guest.state = DomainState.RUNNING
        else:
            self.halt(uuid, StopCause.FORCED)

    def stop(self, uuid, *, force=False, cancelled=never, grace=DEFAULT_GRACE):
        guest = self.guests.get(uuid)
        if guest is None:
            return
        if force and guest.is_saved:
            guest.stopped_by = StopCause.FORCED
            guest.live = guest.defined
            guest.detached = frozenset()
            guest.asked_for = frozenset()
        elif guest.is_saved:
            self.start(uuid)
        if not force and guest.is_active:
            self.poll("stopping")
            raise_if_cancelled(cancelled)
            if guest.state is DomainState.CRASHED:
                grace.before_cut(CutCause.CRASHED)
            elif guest.ignores_shutdown and guest.is_active:
                grace.before_cut(CutCause.TIMEOUT)
        self.halt(uuid, StopCause.FORCED if force else StopCause.GUEST)

    def reboot(self, uuid, cancelled=never, grace=DEFAULT_GRACE):
        if uuid in self.guests and self.guests[uuid].state is DomainState.CRASHED:
            self.start(uuid)
        if uuid not in self.guests or self.guests[uuid].state is not DomainState.RUNNING:
            raise refused(f"domain {uuid} does not run")
        if self.guests[uuid].ignores_shutdown:
            grace.before_cut(CutCause.TIMEOUT)

    def resize(self, uuid, target, cancelled=never):
        guest = self._existing(uuid)
        if guest.is_saved:
            raise refused("the guest is asleep; start it first")
        self.grow_disk(uuid, ROOT, target.disk_gb)
        guest.defined = Shape(target.cpus, target.memory_mb)
        if not guest.is_active:
            guest.live = guest.defined
        # A running guest takes what its empty slots hold, and gives nothing back.
        if guest.live.cpus < target.cpus <= guest.spec.request.get("max_cpus", 0):
            guest.live = guest.live._replace(cpus=target.cpus)
        if guest.live.memory_mb < target.memory_mb <= guest.spec.request.get("max_memory_mb", 0):
            guest.live = guest.live._replace(memory_mb=target.memory_mb)

    def sizes(self, uuid):
        guest = self._existing(uuid)
        disk_gb = self.disk_gb(uuid)
        if disk_gb is None:
            raise refused("the guest's disk is missing")
        return GuestSizes(Size(*guest.live, disk_gb), Size(*guest.defined, disk_gb))

    def adopt(self, uuid, name, namespace):
        guest = self._existing(uuid)
        if not guest.owned:
            guest.spec = replace(guest.spec, name=name, namespace=namespace)
            guest.owned = True
            guest.adopted = True

    def change_networks(self, uuid, record):
        guest = self.guests.get(uuid)
        if guest is None:
            return False
        interfaces = interfaces_of(uuid, record.request)
        is_outdated = max(guest.spec.revision or 0, guest.networks_revision) > record.revision
        if guest.spec.interfaces != interfaces and not (guest.is_active or guest.is_saved or is_outdated):
            self.require_online(*guest.spec.pools)
            guest.spec = replace(guest.spec, interfaces=interfaces)
            guest.networks_revision = record.revision
        return guest.spec.interfaces == interfaces

    def write_record(self, uuid, record):
        if uuid in self.transfers:
            raise HypervisorError(Fault.TIMED_OUT, "the domain is being migrated")
        if uuid in self.guests:
            self.guests[uuid].spec = replace(self.guests[uuid].spec, **asdict(record))

    def delete(self, uuid, *, keep_disks=False, pools=(DEFAULT_POOL,)):
        if not keep_disks:
            self.require_online(*pools)
        self.halt(uuid, StopCause.FORCED)
        self.guests.pop(uuid, None)
        self.discard_copy(uuid)
        if not keep_disks:
            for pool in pools:
                self._require_unlocked(uuid, pool)
            names = {name for pool in pools for name in self.pools[pool].files(uuid)}
            for pool in pools:
                self.pools[pool].folders.pop(uuid, None)
                for name in names:
                    self.pools[pool].folders.pop(f"{uuid}.{stale_suffix(name)}", None)

    def _existing(self, uuid: str) -> Guest:
        if uuid not in self.guests:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return self.guests[uuid]

    def _lock_conflict(self, uuid: str) -> HypervisorError | None:
        folders = self.root_pool(uuid).folders
        sharing = [host for host in self.peers.values() if host is not self and host.root_pool(uuid).folders is folders]
        if self.meets_live_locks and any(uuid in host.guests and host.guests[uuid].is_active for host in sharing):
            return HypervisorError(Fault.DISK_LOCKED, LOCKED, by_request=True)
        lock = folders.get(uuid, Folder()).lock
        if lock is None or self.clock() >= lock[1]:
            return None
        return HypervisorError(Fault.DISK_LOCKED, LOCKED, by_request=True)

    def _require_lock(self, uuid: str) -> None:
        if conflict := self._lock_conflict(uuid):
            raise conflict

    def _entry(self, kind: str) -> str:
        return f"{kind} {next(self.numbers)}"

    def _mark_creating(self, spec: DomainSpec) -> None:
        for pool in spec.pools:
            self.pools[pool].mark_creating(spec.uuid)


def _cdroms_of(spec: DomainSpec) -> tuple[str, ...] | None:
    names = without_empty_end([cdrom.name if cdrom else "" for cdrom in spec.cdroms])
    return tuple(names) if spec.virtual_hardware.drives else None
