"""The libvirt driver: real guests on QEMU.

All state is in libvirt, so any process can continue the work of another. A domain belongs to fleet if its metadata says
so. Foreign domains are listed and can be adopted; every other call refuses them.
"""

import os
import shutil
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from fleet.hypervisor.contract import (
    DEFAULT_GRACE,
    Abilities,
    ConsolePart,
    DomainSpec,
    Grace,
    GuestInfo,
    MigrationSpec,
    SerialPort,
)
from fleet.hypervisor.images.cache import ImageCache
from fleet.hypervisor.libvirt import adoption, managed_save, power, resizing
from fleet.hypervisor.libvirt.boot import firmware, travelling_variables
from fleet.hypervisor.libvirt.boot.guest_files import SEED_FILE, write_disks, write_guest_files
from fleet.hypervisor.libvirt.boot.seed_reader import SeedContent, read_seed
from fleet.hypervisor.libvirt.connection import Lane, LibvirtConnection, destroy
from fleet.hypervisor.libvirt.creation import GuestCreation
from fleet.hypervisor.libvirt.disks import owners
from fleet.hypervisor.libvirt.disks.sizes import read_disk_sizes
from fleet.hypervisor.libvirt.domain_list import read_domains
from fleet.hypervisor.libvirt.guest.addresses import read_guest
from fleet.hypervisor.libvirt.guest.console_log import cut_log, put_before, read_log
from fleet.hypervisor.libvirt.guest.counters import read_counters
from fleet.hypervisor.libvirt.guest.serial_port import LibvirtSerialPort
from fleet.hypervisor.libvirt.hardware.assignment import GuestHardware
from fleet.hypervisor.libvirt.hardware.confinement import Confinement
from fleet.hypervisor.libvirt.hardware.cpu import CpuFeatures
from fleet.hypervisor.libvirt.host import LIBVIRT_MIN_FOR_SNAPSHOTS, Host, has_network
from fleet.hypervisor.libvirt.metadata import write_record
from fleet.hypervisor.libvirt.migration import OutgoingMigration
from fleet.hypervisor.libvirt.pki import missing_certificates
from fleet.hypervisor.libvirt.power import DESTROY_SECONDS, GUEST_SECONDS, START_SECONDS
from fleet.hypervisor.libvirt.xml.domain import moved_definition, read_definition
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domain import Domain, DomainRecord, MigrationEndpoint
from fleet.model.driver_errors import Fault, HypervisorError, file_errors, refused
from fleet.model.features import Feature
from fleet.model.idleness import Activity
from fleet.model.image import Image
from fleet.model.load import GuestCounters
from fleet.model.network import NetworkKind, NodeNetwork
from fleet.model.progress import Cancelled, Progress, never, no_progress
from fleet.model.sizes import GuestSizes, Size
from fleet.storage.directory.aside import bases_of_aside_disks
from fleet.storage.directory.folders import PoolFolders
from fleet.storage.files import is_present
from fleet.storage.guests import GuestStorage
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.time_limit import TimeLimit

T = TypeVar("T")


@dataclass(eq=False)
class LibvirtHypervisor(GuestCreation):
    uri: str
    pools: PoolFolders
    networks: Sequence[NodeNetwork]
    images: ImageCache
    migration_uri: str = ""  # where other hosts reach this one; empty: no migrations
    firmware_descriptors: Sequence[Path] = firmware.DESCRIPTOR_FOLDERS
    dedicated_cpus: frozenset[int] = frozenset()

    def __post_init__(self) -> None:
        self.folder = self.pools.path_of(DEFAULT_POOL)
        self.images.in_use = self._files_to_keep
        self._listed: tuple[int, frozenset[str]] | None = None
        self._host_names: dict[str, str] = {}  # by uuid; a seed never changes
        self._link = LibvirtConnection(self.uri)
        self._libvirt = self._link.libvirt
        self._folders = GuestStorage(self.pools, self.migration_uri)
        self._cpu_features = CpuFeatures(self._link)
        self._confinement = Confinement(self._link, self.dedicated_cpus)
        self._hardware = GuestHardware(self._link, self._confinement)
        self._file_limit = TimeLimit(ANSWER_SECONDS)
        self._pool_limit = TimeLimit(ANSWER_SECONDS)  # a further pool that hangs must not block the default one

    def domains(self) -> Sequence[Domain]:
        listed = self._link.call(partial(read_domains, self._link, needs_pins=bool(self.dedicated_cpus)))
        with suppress(HypervisorError):  # while the storage hangs, only the use of the disks is unknown
            return self._read_files(lambda: [self._with_disk_use(domain, disks) for domain, disks in listed])
        return [domain for domain, _ in listed]

    def _with_disk_use(self, domain: Domain, disks: Sequence[str]) -> Domain:
        blocks = None
        if domain.adopted:
            blocks = sum(adoption.local_disks(self.folder, disks).values())
        elif domain.owned:
            folder = self._folders.of(domain.uuid)
            cut_log(folder)
            with suppress(OSError):
                blocks = sum(entry.stat().st_blocks for entry in os.scandir(folder))
        return replace(domain, disk_occupied_mb=None if blocks is None else blocks * 512 // 1024**2)

    def domain_set(self) -> frozenset[str]:
        """The result is cached until the next event."""
        events = self._link.events.total()
        listed = self._listed
        if listed is None or listed[0] != events or not self._link.alive:
            self._listed = listed = (events, super().domain_set())
        return listed[1]

    def max_vcpus(self) -> int | None:
        return self._host().max_vcpus

    def abilities(self) -> Abilities | None:
        def read(connection: Any) -> Abilities:
            host = self._link.host(connection)
            networks = {one.name: (str(one.kind), one.source) for one in self.networks if has_network(connection, one)}
            endpoint = MigrationEndpoint(
                uri=self.migration_uri,
                guests=str(self.folder),
                images=str(self.images.folder),
                pools={pool: str(self.pools.path_of(pool)) for pool in self.pools.further},
                networks=networks,
                shared_cpus=self._confinement.shared_cpus(connection).cpus,
                unshared_cells=self._confinement.unshared_cells(connection),
            )
            missing = ", ".join(missing_certificates(self.migration_uri))
            uefi = firmware.find_firmware(host, self.firmware_descriptors)
            features = [Feature.ADDRESSES, Feature.GATEWAY_ROUTES, Feature.ATTACH, Feature.HARD_REBOOT, Feature.RESTART]
            features += [Feature.CUSTOM_RESOURCES, Feature.HARDWARE, Feature.DATA_DISKS, Feature.DNS_SEARCH]
            features.append(Feature.SHUTDOWN_TIMEOUT)
            features.append(Feature.LEFTOVERS)
            if uefi is not None:
                features.append(Feature.UEFI)
            if connection.getLibVersion() >= LIBVIRT_MIN_FOR_SNAPSHOTS:
                features += [Feature.SNAPSHOTS, Feature.PARTIAL_RESTORE]
            return Abilities(
                version=host.version,
                networks=tuple(networks),
                user_networks=tuple(name for name, (kind, _) in networks.items() if kind == NetworkKind.USER),
                machines=host.machines,
                cpu_models=host.cpu_models,
                features=tuple(features),
                cpu_features=self._cpu_features.of_node(connection),
                emulated=host.domain_type == "qemu",
                uefi_code="" if uefi is None else str(uefi.code),
                updates=True,
                announces_stop=True,
                landing=endpoint if self.migration_uri and not missing else None,
                no_migration=missing and f"its libvirt has no TLS certificates (missing: {missing})",
            )

        return self._link.call(read, START_SECONDS)

    def watch(self, changed: Callable[[], None]) -> bool:
        self._link.watchers.append(changed)
        return True

    def files_in_use(self) -> Collection[Path]:
        """Return the files of all domains, including stopped and foreign ones."""
        return {path for definition in self._link.call(self._link.definitions) for path in definition.files}

    def _files_to_keep(self) -> Collection[Path] | None:
        """An overlay that was set aside cannot be read without its image. None: that image is unknown."""
        of_domains = self.files_in_use()  # read first: a disk is set aside after its domain is gone
        bases = self._read_files(partial(bases_of_aside_disks, self.folder))
        return None if bases is None else {*of_domains, *bases}

    def fetch_image(self, image: Image, progress: Progress, cancelled: Cancelled) -> None:
        with self.images.holding(image, progress, cancelled):
            pass

    def counters(self) -> Mapping[str, GuestCounters]:
        return read_counters(self._link)

    def activity(self) -> Mapping[str, Activity]:
        return managed_save.read_activity(self._link)

    def save(self, uuid: str, progress: Progress, cancelled: Callable[[], bool]) -> None:
        folder = managed_save.save_folder(self.uri)
        managed_save.save(self._link, uuid, folder, self.images.reservation_bytes, progress, cancelled)

    def start(self, uuid: str) -> None:
        self._finish_restore(uuid)
        power.start(self._link, uuid, self._prepare_start)

    def assign(self, spec: DomainSpec) -> None:
        self._hardware.assign(spec)

    def record_device_ports(self, uuid: str) -> None:
        self._link.on_domain(uuid, self._hardware.record_ports, lane=Lane.GUEST)

    def confine_guests(self) -> None:
        self._confinement.apply()

    def resume(self, uuid: str) -> None:
        power.resume(self._link, uuid)

    def end_panic(self, uuid: str, *, resume: bool) -> None:
        power.end_panic(self._link, uuid, resume=resume)

    def has_rebooted(self, uuid: str) -> bool:
        return uuid in self._link.rebooted

    def stop(
        self, uuid: str, *, force: bool = False, cancelled: Cancelled = never, grace: Grace = DEFAULT_GRACE
    ) -> None:
        power.stop(self._link, uuid, self._prepare_start, force=force, cancelled=cancelled, grace=grace)

    def reboot(self, uuid: str, cancelled: Cancelled = never, grace: Grace = DEFAULT_GRACE) -> None:
        if self._link.on_domain(uuid, power.needs_new_process):
            self.stop(uuid, cancelled=cancelled, grace=grace)
            self.start(uuid)
        else:
            power.reboot_in_place(self._link, uuid, cancelled, grace)

    def resize(self, uuid: str, target: Size, cancelled: Cancelled = never) -> None:
        self._finish_restore(uuid)
        self.sizes(uuid)  # refuses a missing domain

        def change(domain: Any) -> None:
            self._prepare_files(domain)
            resizing.resize(self._link, self._confinement, domain, target, cancelled)

        try:
            self._link.on_domain(uuid, change, START_SECONDS, lane=Lane.JOB, cancelled=cancelled)
        finally:
            self._link.changed(uuid)

    def sizes(self, uuid: str) -> GuestSizes:
        self._require_answer()
        sizes = self._link.on_domain(uuid, partial(resizing.read_sizes, self._link), lane=self._lane_to_read(uuid))
        if sizes is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return sizes

    def disk_sizes(self) -> Mapping[str, Mapping[str, int]]:
        self._require_answer()
        return read_disk_sizes(self._link, self._folders, self._pool_limit)

    def adopt(self, uuid: str, name: str, namespace: str) -> None:
        marks = {"name": name, "namespace": namespace}

        def mark(connection: Any) -> None:
            adoption.mark(self._libvirt, connection.lookupByUUIDString(uuid), self.folder, marks)

        self._link.call(mark, lane=Lane.GUEST, uuid=uuid)
        self._link.changed(uuid)

    def read_record(self, uuid: str) -> DomainRecord | None:
        definition = self._link.on_domain(uuid, self._link.definition)
        return None if definition is None else definition.domain.record

    def mark_folders(self, uuid: str, pools: Collection[str]) -> None:
        for pool in self._folders.shared(uuid, pools):
            self._read_files(self._folders.marks(uuid, pool).add_domain)

    def write_record(self, uuid: str, record: DomainRecord) -> None:
        # A resize rewrites the same metadata, and a save or a migration copies it. Their lane has one call per domain.
        self._link.on_domain(uuid, partial(write_record, self._libvirt, record=record), GUEST_SECONDS, lane=Lane.JOB)
        self._link.changed(uuid)

    def delete_adopted_disks(self, uuid: str) -> Mapping[str, str]:
        return self._link.on_domain(uuid, partial(adoption.delete_disks, self._libvirt), DESTROY_SECONDS) or {}

    def delete(self, uuid: str, *, keep_disks: bool = False, pools: Collection[str] = (DEFAULT_POOL,)) -> None:
        def remove(connection: Any) -> None:
            lib = self._libvirt
            flags = (
                lib.VIR_DOMAIN_UNDEFINE_MANAGED_SAVE
                | lib.VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
                | lib.VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
            )
            # The domain may be started between two steps, and undefining then only makes it transient.
            for _ in range(3):
                domain = self._link.find(connection, uuid)
                if domain is None:
                    return
                if domain.isActive():
                    destroy(lib, domain)
                if domain.isPersistent():
                    if keep_disks:
                        self._note_kept_disks(domain)
                    keep_tpm = adoption.spare_tpm(lib, domain) if keep_disks else 0
                    # The UEFI variables of fleet's own guests go with their folder.
                    drops_variables = not keep_disks and self._link.definition(domain).domain.adopted
                    nvram = lib.VIR_DOMAIN_UNDEFINE_NVRAM if drops_variables else lib.VIR_DOMAIN_UNDEFINE_KEEP_NVRAM
                    domain.undefineFlags(self._link.qemu_flags(flags | keep_tpm | nvram))
            raise HypervisorError(Fault.TIMED_OUT, f"domain {uuid} is started again each time it is destroyed")

        folders = {} if keep_disks else self._folders.online(uuid, pools)
        self._link.call(remove, DESTROY_SECONDS)
        self._host_names.pop(uuid, None)
        self._link.changed(uuid)
        with file_errors(f"the disks of {uuid} cannot be removed", transient=True):
            self.discard_copy(uuid)
            self._abandon_fork(uuid, folders.keys())
            self._folders.require_unlocked(uuid, folders)
            for folder in folders.values():
                with suppress(FileNotFoundError):
                    shutil.rmtree(folder)
        self._confinement.follow()

    def receive(
        self, spec: DomainSpec, progress: Progress = no_progress, *, shared_pools: frozenset[str] = frozenset()
    ) -> None:
        if self._exists(spec.uuid):
            raise HypervisorError(Fault.DOMAIN_DIFFERS, f"a domain {spec.uuid} is on this node already")
        with self.images.holding(spec.needed_image, progress) as image:
            unshared = self._folders.begin_receive(spec, shared_pools)
            write = write_guest_files if DEFAULT_POOL in unshared else write_disks
            write(unshared, spec, image)
            firmware.prepare_uefi(self._folders.of(spec.uuid), spec, self._host(), self.firmware_descriptors)

    def hand_out_variables(self, uuid: str) -> bytes:
        return self._read_files(partial(travelling_variables.hand_out, self._folders.of(uuid)))

    def take_in_variables(self, uuid: str, packed: bytes) -> None:
        if packed:
            uefi = firmware.require_firmware(self._host(), self.firmware_descriptors)
            travelling_variables.take_in(self._folders.of(uuid), packed, uefi)

    def migrate(self, spec: MigrationSpec) -> None:
        def rewrite(xml: str) -> str:
            folders = {}
            remote_pools = {DEFAULT_POOL: spec.endpoint.guests, **spec.endpoint.pools}
            for pool in read_definition(xml).domain.pools:
                if pool not in remote_pools:
                    raise refused(f"the other node has no pool {pool}")
                folder = self._folders.of(spec.uuid, pool)
                folders[folder] = str(Path(remote_pools[pool], folder.name))
                if pool not in spec.shared_pools:
                    xml = owners.without_labels(xml, folder)
            folders[self.images.folder] = spec.endpoint.images
            moved = moved_definition(xml, folders, self.networks, spec.endpoint.networks)
            return firmware.with_code(moved, spec.uefi_code)

        if not spec.is_offline:
            self._finish_restore(spec.uuid)
        OutgoingMigration(
            link=self._link,
            spec=spec,
            folders=self._folders,
            prepare=self._prepare_files,
            rewrite=rewrite,
            confinement=self._confinement,
        ).run()
        self._link.changed(spec.uuid)
        self._confinement.follow()

    def guest(self, uuid: str) -> GuestInfo:
        def read(domain: Any) -> GuestInfo:
            known = self._link.definition(domain)
            info = read_guest(self._link, domain)
            if uuid not in self._host_names:
                seed = self._read_seed(domain)
                if seed is not None:
                    self._host_names[uuid] = seed.host_name
            return replace(
                info,
                host_name=self._host_names.get(uuid, ""),
                cpu_features=self._cpu_features.of_guest(domain),
                panic_device=known.has_panic_device,
            )

        if uuid not in self._host_names:
            self._require_answer()
        return self._link.on_domain(uuid, read, GUEST_SECONDS, lane=self._lane_to_read(uuid)) or GuestInfo()

    def user_data(self, uuid: str) -> str | None:
        self._require_answer()
        seed = self._link.on_domain(uuid, self._read_seed, GUEST_SECONDS)
        return None if seed is None else seed.user_data

    def _read_seed(self, domain: Any) -> SeedContent | None:
        return read_seed(self._libvirt, domain, self._folders.of(domain.UUIDString()) / SEED_FILE)

    def console(self, uuid: str, offset: int, limit: int) -> ConsolePart:
        if not self._read_files(partial(is_present, self._folders.of(uuid))):
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return self._read_files(partial(read_log, self._folders.of(uuid), offset, limit))

    def open_serial_port(self, uuid: str) -> SerialPort:
        return LibvirtSerialPort(self._link, uuid)

    def keep_console(self, uuid: str, part: ConsolePart) -> None:
        put_before(self._folders.of(uuid), part)

    def _read_files(self, action: Callable[[], T]) -> T:
        """For the calls between operations, which go on while the storage hangs. An operation waits for it first."""
        with file_errors("the guest's files cannot be read", transient=True):
            try:
                return self._file_limit.run(action)
            except TimeoutError as error:
                raise HypervisorError(Fault.TIMED_OUT, f"the storage at {self.folder} does not answer") from error

    def _require_answer(self) -> None:
        """Call this before libvirt reads a guest's file. A blocked call would keep one of libvirtd's few threads."""

        def ask() -> None:
            with suppress(FileNotFoundError):  # the first guest makes the folder
                os.statvfs(self.folder)

        self._read_files(ask)

    def _lane_to_read(self, uuid: str) -> Lane:
        """A forced stop ends with such reads, so a guest that is off must not wait behind slow ones."""
        is_active = self._link.on_domain(uuid, lambda domain: domain.isActive(), GUEST_SECONDS)
        return Lane.GUEST if is_active else Lane.QUICK

    def _prepare_start(self, domain: Any) -> None:
        self._hardware.prepare_start(domain)
        self._prepare_files(domain)

    def _host(self) -> Host:
        return self._link.call(self._link.host, START_SECONDS)
