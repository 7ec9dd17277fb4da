"""The libvirt driver: real guests on QEMU.

libvirt's own records are the only memory: a domain is fleet's if its metadata says so, and any process may go on with
what another began. Domains of others are listed, and refused for everything but adoption.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from fleet.hypervisor import adoption
from fleet.hypervisor.connection import Connection
from fleet.hypervisor.console_log import put_before, read_log
from fleet.hypervisor.contract import (
    Abilities,
    ConsolePart,
    DomainSpec,
    Fault,
    GuestInfo,
    HypervisorError,
    Progress,
    domain_set_of,
    never,
    no_progress,
)
from fleet.hypervisor.disk_marks import DiskMarks
from fleet.hypervisor.domain_figures import STATES, described
from fleet.hypervisor.domain_xml import Definition, domain_xml, read_definition
from fleet.hypervisor.guest_facts import forward_ports, read_addresses
from fleet.hypervisor.guest_files import write_guest_files
from fleet.hypervisor.host import TEST, Host, has_network, read_host
from fleet.hypervisor.image_cache import CachedFiles, ImageCache
from fleet.hypervisor.migration import Move, missing_certificates, moved_definition
from fleet.model.domain import Domain, DomainState, MigrationEndpoint
from fleet.model.network import NetworkKind, NodeNetwork, mac_address

GUEST_SECONDS: Final = 5.0
START_SECONDS: Final = 90.0
STOP_SECONDS: Final = 60.0
"""So long a guest may take to power itself off."""
DESTROY_SECONDS: Final = 45.0
BUTTON_SECONDS: Final = 5.0
"""A guest that has just begun to boot does not see the power button, so it is pressed again."""


class LibvirtHypervisor:
    """The hypervisor behind a libvirt URI. Guests' files lie in `folder`, in a folder for each."""

    def __init__(
        self,
        uri: str,
        *,
        folder: Path,
        networks: Sequence[NodeNetwork],
        images: ImageCache,
        migration_uri: str = "",
        shares_folder: bool = False,
    ) -> None:
        """Raise HypervisorError if Python has no module for libvirt; libvirt itself is first asked by a call.

        `migration_uri` is where other hosts reach it; empty: guests neither leave nor arrive.
        """
        self._folder = folder
        self._networks = {network.name: network for network in networks}
        self._images = images
        self._migration_uri = migration_uri
        self._shares_folder = shares_folder
        images.in_use = self.files_in_use
        self._definitions: dict[str, Definition] = {}
        self._host: Host | None = None
        self._events: Counter[str] = Counter()
        self._event = threading.Condition()
        self._watchers: list[Callable[[], None]] = []
        self._listed: tuple[int, frozenset[str]] | None = None
        self._connection = Connection(uri, self._changed)
        self._libvirt = self._connection.libvirt

    def domains(self) -> Sequence[Domain]:
        return self._connection.call(self._list)

    def domain_set(self) -> frozenset[str]:
        """Answered without asking libvirt for as long as no event came."""
        events, listed = self._events.total(), self._listed
        if listed is None or listed[0] != events or not self._connection.alive:
            self._listed = listed = (events, domain_set_of(self.domains()))
        return listed[1]

    def max_vcpus(self) -> int | None:
        return self._connection.call(self._host_of, START_SECONDS).max_vcpus

    def abilities(self) -> Abilities | None:
        def ask(connection: Any) -> Abilities:
            host = self._host_of(connection)
            present = [name for name, network in self._networks.items() if has_network(connection, network)]
            missing = ", ".join(missing_certificates(self._migration_uri))
            return Abilities(
                version=host.version,
                networks=tuple(present),
                machines=host.machines,
                cpu_models=host.cpu_models,
                landing=self._landing(present) if self._migration_uri and not missing else None,
                no_migration=missing and f"its libvirt has no TLS certificates (missing: {missing})",
            )

        return self._connection.call(ask, START_SECONDS)

    def watch(self, changed: Callable[[], None]) -> bool:
        self._watchers.append(changed)
        return True

    def files_in_use(self) -> Collection[Path]:
        """All files that the definitions of this host's domains name, those of stopped and foreign ones too."""
        return self._connection.call(
            lambda connection: {path for one in connection.listAllDomains(0) for path in self._definition(one).files}
        )

    def create(self, spec: DomainSpec, progress: Progress = no_progress) -> None:
        def prepare(connection: Any) -> tuple[Host, list[NodeNetwork]] | None:
            if self._exists(connection, spec):
                return None
            host = self._host_of(connection)
            if spec.cpus > host.max_vcpus:
                detail = f"{spec.name} asks for {spec.cpus} vCPUs, one domain may have {host.max_vcpus}"
                raise HypervisorError(Fault.REFUSED, detail)
            networks = []
            for name in spec.networks or list(self._networks)[:1]:
                network = self._networks.get(name)
                if network is None or not has_network(connection, network):
                    source = f" ({network.kind}:{network.source})" if network else ""
                    raise HypervisorError(Fault.REFUSED, f"this node has no network {name}{source}")
                networks.append(network)
            return host, networks

        _check_gpus(spec)
        prepared = self._connection.call(prepare, START_SECONDS)
        if prepared is None:
            return
        host, networks = prepared
        with nullcontext(CachedFiles()) if spec.boot is None else self._images.holding(spec.boot, progress) as image:
            folder = self._folder_of(spec.uuid)
            if self._shares_folder:
                self._marks(spec.uuid).creating()
            try:
                files = write_guest_files(folder, spec, image, _mac_addresses(spec))
                definition = domain_xml(spec, host, files, networks)
                self._connection.call(lambda connection: self._start_new(connection, spec, definition), START_SECONDS)
                self._changed(spec.uuid)  # libvirt's event comes a moment later
            except HypervisorError:
                # Without an answer the domain may be there.
                with suppress(HypervisorError):
                    is_absent = self._connection.call(lambda connection: self._find(connection, spec.uuid)) is None
                    if is_absent and (not self._shares_folder or self.has_own_copy(spec.uuid)):
                        shutil.rmtree(folder, ignore_errors=True)
                raise

    def start(self, uuid: str) -> None:
        def act(connection: Any) -> None:
            domain = self._find(connection, uuid)
            if domain is None:
                raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
            match STATES.get(domain.state()[0]):
                case DomainState.SHUT_OFF:
                    domain.create()
                case DomainState.PAUSED:
                    domain.resume()

        self._connection.call(act, START_SECONDS)
        self._changed(uuid)

    def stop(self, uuid: str, *, force: bool = False) -> None:
        deadline = time.monotonic() + (0 if force else STOP_SECONDS)
        process: int | None = None

        def press(connection: Any) -> int | None:
            """Return the id of the running domain, which changes with each start; None when it is off."""
            domain = self._find(connection, uuid)
            state = DomainState.SHUT_OFF if domain is None else STATES.get(domain.state()[0])
            if domain is None or state is DomainState.SHUT_OFF:
                return None
            number = int(domain.ID())
            if process not in {None, number}:
                return None  # it was off, and somebody started it again
            if time.monotonic() >= deadline:
                domain.destroy()
                return None
            if state is DomainState.RUNNING:
                domain.shutdownFlags(self._if_qemu(self._libvirt.VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN))
            return number

        while True:
            seen = self._events[uuid]
            process = self._connection.call(press, DESTROY_SECONDS)
            if process is None:
                self._changed(uuid)
                return
            self._wait_for_event(uuid, seen, min(BUTTON_SECONDS, max(0.0, deadline - time.monotonic())))

    def reboot(self, uuid: str) -> None:
        deadline = time.monotonic() + STOP_SECONDS

        def press(connection: Any) -> bool:
            """Whether the guest need not be waited for."""
            domain = self._find(connection, uuid)
            if domain is None or STATES.get(domain.state()[0]) is not DomainState.RUNNING:
                raise HypervisorError(Fault.REFUSED, f"domain {uuid} does not run")
            if time.monotonic() >= deadline:
                domain.reset()
                return True
            domain.reboot(self._if_qemu(self._libvirt.VIR_DOMAIN_REBOOT_ACPI_POWER_BTN))
            return self._host_of(connection).domain_type == TEST

        # An event says that the guest has restarted; pressed again, it would do so twice.
        seen = self._events[uuid]
        while self._events[uuid] == seen and not self._connection.call(press):
            self._wait_for_event(uuid, seen, BUTTON_SECONDS)

    def adopt(self, uuid: str, name: str, namespace: str) -> None:
        def act(connection: Any) -> None:
            adoption.mark(connection.lookupByUUIDString(uuid), self._libvirt, self._folder, name, namespace)

        self._connection.call(act)
        self._changed(uuid)

    def delete_adopted_disks(self, uuid: str) -> Mapping[str, str]:
        def act(connection: Any) -> Mapping[str, str]:
            return adoption.delete_disks(connection, self._find(connection, uuid), self._libvirt)

        return self._connection.call(act, DESTROY_SECONDS)

    def delete(self, uuid: str, *, keep_disks: bool = False) -> None:
        def remove(connection: Any) -> None:
            lib = self._libvirt
            flags = self._if_qemu(
                lib.VIR_DOMAIN_UNDEFINE_MANAGED_SAVE
                | lib.VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
                | lib.VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
                | (lib.VIR_DOMAIN_UNDEFINE_KEEP_NVRAM if keep_disks else lib.VIR_DOMAIN_UNDEFINE_NVRAM)
            )
            # Undefining makes a running domain transient, and one may be started between two steps.
            for _ in range(3):
                domain = self._find(connection, uuid)
                if domain is None:
                    return
                if domain.isActive():
                    domain.destroy()
                if domain.isPersistent():
                    domain.undefineFlags(flags)
            raise HypervisorError(Fault.TIMED_OUT, f"domain {uuid} is started again each time it is destroyed")

        self._connection.call(remove, DESTROY_SECONDS)
        self._changed(uuid)
        if keep_disks:
            return
        try:
            shutil.rmtree(self._folder_of(uuid))
        except FileNotFoundError:
            pass
        except OSError as error:
            detail = f"the disks of {uuid} cannot be removed: {error.filename}: {error.strerror}"
            raise HypervisorError(Fault.REFUSED, detail, transient=True) from error

    def receive(self, spec: DomainSpec, progress: Progress = no_progress, *, shared: bool = False) -> None:
        if self._connection.call(lambda connection: self._find(connection, spec.uuid)) is not None:
            raise HypervisorError(Fault.DOMAIN_DIFFERS, f"a domain {spec.uuid} is on this node already")
        with nullcontext(CachedFiles()) if spec.boot is None else self._images.holding(spec.boot, progress) as image:
            self._marks(spec.uuid).receiving(shared=shared)
            if not shared:
                write_guest_files(self._folder_of(spec.uuid), spec, image, _mac_addresses(spec))

    def has_own_copy(self, uuid: str) -> bool:
        return self._marks(uuid).is_own_copy()

    def migrate(
        self,
        uuid: str,
        landing: MigrationEndpoint,
        *,
        running: bool = True,
        shared: bool = False,
        progress: Progress = no_progress,
        cancelled: Callable[[], bool] = never,
    ) -> None:
        folders = {str(self._folder): landing.guests, str(self._images.folder): landing.images}
        here = list(self._networks.values())

        def size(connection: Any) -> float:
            domain = self._find(connection, uuid)
            known = None if domain is None else self._definition(domain)
            return 0 if known is None else known.memory_mb / 1024 + (0 if shared else known.disk_gb)

        Move(
            connection=self._connection,
            find=lambda connection: self._find(connection, uuid),
            rewrite=lambda xml: moved_definition(xml, folders, here, landing.networks),
            landing=landing,
            marks=self._marks(uuid),
            running=running,
            shared=shared,
            progress=progress,
            cancelled=cancelled,
        ).carry_out(self._connection.call(size))
        self._changed(uuid)

    def guest(self, uuid: str) -> GuestInfo:
        def ask(connection: Any) -> GuestInfo:
            domain = self._find(connection, uuid)
            if domain is None:
                return GuestInfo()
            known = self._definition(domain)
            if not domain.isActive():
                return GuestInfo(machine=known.machine)
            lib, user = self._libvirt, NetworkKind.USER
            addresses = read_addresses(domain, lib, [mac for kind, mac in known.networks if kind != user])
            if not known.forwarded_from:
                return GuestInfo(machine=known.machine, addresses=addresses)
            hmp = lib_qemu.VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP
            ports = forward_ports(
                lambda command: lib_qemu.qemuMonitorCommand(domain, command, hmp),
                # libvirt's name of the first such interface in QEMU
                f"hostnet{[kind for kind, _ in known.networks].index(user)}",
                known.forwarded_from,
            )
            return GuestInfo(machine=known.machine, addresses=(*addresses, known.forwarded_from), ports=ports)

        lib_qemu = self._connection.libvirt_qemu
        return self._connection.call(ask, GUEST_SECONDS)

    def console(self, uuid: str, offset: int, limit: int) -> ConsolePart:
        folder = self._folder_of(uuid)
        if not folder.is_dir():
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return read_log(folder, offset, limit)

    def keep_console(self, uuid: str, part: ConsolePart) -> None:
        put_before(self._folder_of(uuid), part)

    def _landing(self, names: Sequence[str]) -> MigrationEndpoint:
        networks = {name: (str(self._networks[name].kind), self._networks[name].source) for name in names}
        folders = {"guests": str(self._folder), "images": str(self._images.folder)}
        return MigrationEndpoint(uri=self._migration_uri, networks=networks, **folders)

    def _changed(self, uuid: str) -> None:
        """Called by libvirt's thread for each event, without a uuid when events may have been missed."""
        if uuid:
            self._definitions.pop(uuid, None)
        else:
            self._definitions.clear()
            self._host = None
        with self._event:
            self._events[uuid] += 1
            self._event.notify_all()
        for changed in self._watchers:
            changed()

    def _wait_for_event(self, uuid: str, seen: int, seconds: float) -> None:
        with self._event:
            self._event.wait_for(lambda: self._events[uuid] != seen, seconds)

    def _if_qemu(self, flags: int) -> int:
        """libvirt's test driver has none of the flags."""
        return 0 if self._host is not None and self._host.domain_type == TEST else flags

    def _host_of(self, connection: Any) -> Host:
        if self._host is None:
            self._host = read_host(connection, self._libvirt)
        return self._host

    def _find(self, connection: Any, uuid: str) -> Any | None:
        """Return the domain, None if there is none.

        Raises:
            HypervisorError: it is not fleet's.
        """
        self._host_of(connection)
        try:
            domain = connection.lookupByUUIDString(uuid)
            definition = self._definition(domain)
        except self._libvirt.libvirtError as error:
            if error.get_error_code() == self._libvirt.VIR_ERR_NO_DOMAIN:
                return None
            raise
        if not definition.owned:
            raise HypervisorError(Fault.REFUSED, f"domain {uuid} ({definition.name}) was not made by fleet")
        return domain

    def _definition(self, domain: Any) -> Definition:
        uuid = domain.UUIDString()
        known = self._definitions.get(uuid)
        if known is None:
            seen = self._events[uuid]
            known = read_definition(domain.XMLDesc(0))
            if self._events[uuid] == seen:
                self._definitions[uuid] = known
        return known

    def _list(self, connection: Any) -> list[Domain]:
        lib = self._libvirt
        self._host_of(connection)
        wanted = lib.VIR_DOMAIN_STATS_STATE | lib.VIR_DOMAIN_STATS_BALLOON | lib.VIR_DOMAIN_STATS_VCPU
        # Without it one guest that hangs would hold up the answer about all.
        flags = self._if_qemu(lib.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT)
        found = []
        for domain, figures in connection.getAllDomainStats(wanted, flags):
            try:
                found.append(described(domain, figures, self._definition(domain), self._folder_of(domain.UUIDString())))
            except lib.libvirtError as error:
                if error.get_error_code() != lib.VIR_ERR_NO_DOMAIN:  # removed since the list was made
                    raise
        return found

    def _exists(self, connection: Any, spec: DomainSpec) -> bool:
        """Whether the domain was made before, with the same amounts."""
        domain = self._find(connection, spec.uuid)
        if domain is None:
            return False
        known = self._definition(domain)
        has = (known.cpus, known.memory_mb, known.disk_gb, known.gpu_uuids, known.name)
        wants = (spec.cpus, spec.memory_mb, spec.disk_gb, spec.gpu_uuids, spec.name)
        if has != wants:
            detail = (
                "a domain {} exists with {} vCPUs, {} MiB, {} GiB, GPUs {} as {!r}; asked for {}, {}, {}, {} as {!r}"
            ).format(spec.uuid, *has, *wants)
            raise HypervisorError(Fault.DOMAIN_DIFFERS, detail)
        if not domain.isPersistent():
            connection.defineXML(domain.XMLDesc(self._libvirt.VIR_DOMAIN_XML_INACTIVE))
        return True

    def _start_new(self, connection: Any, spec: DomainSpec, definition: str) -> None:
        # Started first and defined then, no step leaves a domain behind that is defined and was never started.
        try:
            domain = connection.createXML(definition)
        except self._libvirt.libvirtError:
            if self._exists(connection, spec):  # another process was faster
                return
            raise
        try:
            connection.defineXML(definition)
        except self._libvirt.libvirtError:
            domain.destroy()
            raise

    def _marks(self, uuid: str) -> DiskMarks:
        return DiskMarks(self._folder_of(uuid), self._migration_uri)

    def _folder_of(self, uuid: str) -> Path:
        return self._folder / str(UUID(uuid))


def _mac_addresses(spec: DomainSpec) -> list[str]:
    """Return those of its interfaces; a request that names no network gets one."""
    return [mac_address(spec.uuid, index) for index in range(len(spec.networks) or 1)]


def _check_gpus(spec: DomainSpec) -> None:
    if spec.gpu_profile:
        detail = f"{spec.name} asks for GPU slices ({spec.gpu_profile}); guests on libvirt nodes get whole cards only"
        raise HypervisorError(Fault.REFUSED, detail)
    unknown = set(spec.gpu_uuids) - set(spec.gpu_addresses)
    if unknown or spec.gpus > len(spec.gpu_uuids):
        names = ", ".join(sorted(unknown)) or "its GPUs"
        raise HypervisorError(Fault.REFUSED, f"the PCI address of {names} is not known on this node")
