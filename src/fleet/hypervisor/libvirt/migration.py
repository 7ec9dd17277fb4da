"""Sending a guest to another host's libvirt.

libvirtd runs the migration and continues if the worker dies; the next attempt then finds the job running. A stopped
guest is started paused and without its hardware, so that the same mechanism copies its disks.
"""

import json
import threading
import time
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.disk_rules import lacks_disk
from fleet.hypervisor.hardware_rules import hardware_on_arrival
from fleet.hypervisor.libvirt.boot.guest_tpm import GuestTpm
from fleet.hypervisor.libvirt.boot.travelling_variables import require_sent
from fleet.hypervisor.libvirt.connection import COPY_SECONDS, LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.convergence import Convergence
from fleet.hypervisor.libvirt.disks import changes as disk_changes
from fleet.hypervisor.libvirt.disks.mirror_bandwidth import NO_LIMIT, share_bandwidth
from fleet.hypervisor.libvirt.guest import arrival, full_pool
from fleet.hypervisor.libvirt.hardware.confinement import Confinement
from fleet.hypervisor.libvirt.hardware.cpu import CpuFeatures
from fleet.hypervisor.libvirt.host import newer_flag
from fleet.hypervisor.libvirt.pki import TLS
from fleet.hypervisor.libvirt.xml.cpu import with_plain_cpu
from fleet.hypervisor.libvirt.xml.disks import with_buffered_disks, with_disk_names, with_network_access
from fleet.hypervisor.libvirt.xml.domain import ParsedDomain, read_definition, with_machine
from fleet.hypervisor.libvirt.xml.hardware import NO_GPUS, SharedCpus, carrier_xml, with_hardware
from fleet.hypervisor.libvirt.xml.tpm import with_tpm
from fleet.hypervisor.libvirt.xml.tuning import without_io_thread
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors, refused
from fleet.model.hardware.hardware import Assignment
from fleet.model.operations.progress import ProgressReport
from fleet.storage.guests import GuestStorage
from fleet.time_limit import in_thread

UNLIMITED_MB: Final = (2**63 - 1) // 2**20  # libvirt's default bandwidth
POLL_SECONDS: Final = 0.5
# The allowed downtime grows in steps, so that a busy guest converges.
DOWNTIME_MS: Final = 300
DOWNTIME_MS_MAX: Final = 500
DOWNTIME_STEP_MS: Final = 50
DOWNTIME_STEP_SECONDS: Final = 30.0
ABORT_SECONDS: Final = 60.0
# Over TLS, memory travels on connections of its own. On the main connection, one thread of QEMU writes while another
# reads; GnuTLS renews its key after 16 million records, is not thread-safe then, and QEMU crashes with its guest.
MEMORY_CONNECTIONS: Final = 2
MEMORY_CONNECTIONS_SINCE_QEMU: Final = 5_002_000  # an older QEMU cannot encrypt them
# An older emulator misses some of a running guest's writes, and so sends outdated memory.
EMULATOR_TRACKS_WRITES_SINCE: Final = (9, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class OutgoingMigration:
    link: LibvirtConnection
    spec: MigrationSpec
    storage: GuestStorage
    prepare: Callable[[Any], None]  # gets the domain before QEMU works on its files
    rewrite: Callable[[str], str]  # adapts the paths and networks of a definition to the destination
    confinement: Confinement
    cpu_features: CpuFeatures
    tpm: GuestTpm

    def run(self) -> None:
        """Return when the domain has left. After a transient error its location is unknown."""
        given_up = threading.Event()  # a migration that still waits for its turn must then not begin
        try:
            self._follow(given_up)
        finally:
            given_up.set()

    def _follow(self, given_up: threading.Event) -> None:
        link = self.link
        uuid = self.spec.uuid
        definition = link.on_domain(uuid, link.definition)
        if definition is None:
            return
        copied_gb = sum(disk.size_gb for disk in self._copied_disks(definition))
        began = time.monotonic()
        convergence = Convergence(began, definition.domain.memory_mb / 1024 + copied_gb, self.spec.throttle_seconds)
        call: Future[None] | None = None
        abort: HypervisorError | None = None
        pause_seconds = 0
        context = copy_context()  # has the caller's listings of pools

        def migrate(domain: Any) -> None:
            context.run(self._migrate, domain)

        send = partial(link.on_domain, uuid, migrate, COPY_SECONDS, lane=LibvirtLane.JOB, cancelled=given_up.is_set)
        while (job := self._await_job(pause_seconds)) is not None:
            now = time.monotonic()
            is_sending = self._is_migration(job)
            if is_sending:
                self.spec.progress(convergence.observe(job, now))
                pause_seconds = self.spec.allowed_pause() or 0
            elif job:
                self.spec.progress(ProgressReport(f"waiting for {self._name_of(job)} to end"))
            if abort is None and self.spec.cancelled():
                abort = HypervisorError(Fault.CANCELLED, "cancelled")
            elif abort is None and (problem := convergence.problem(now, pause_seconds)):
                abort = refused(f"{self._name_of(job)} has not ended: {problem}" if job and not is_sending else problem)
            if abort is not None:
                given_up.set()
            is_call_stuck = abort is not None and now > convergence.deadline.ends_at + pause_seconds + ABORT_SECONDS
            if is_sending:
                steer = partial(self._steer, job=job, elapsed=now - began, pause_seconds=pause_seconds)
                with suppress(HypervisorError):  # the job may just have ended, which the next poll shows
                    link.on_domain(uuid, steer if abort is None else self._abort, lane=LibvirtLane.STEER)
            elif call is None and abort is None:
                if not job and not link.on_domain(uuid, self._is_leaving, lane=LibvirtLane.STEER):
                    call = in_thread("migration", send)
            elif call is None or call.done() or is_call_stuck:
                failure = abort or (None if call is None else call.exception())
                if failure is None or not link.on_domain(uuid, self._restore, lane=LibvirtLane.STEER):
                    return  # it has left since the last poll
                if isinstance(failure, HypervisorError):  # not transient: the domain is known to be here
                    raise HypervisorError(
                        failure.fault, with_disk_names(failure.detail, definition.disks), transient=False
                    )
                raise failure
            if call is None or (call.done() and job):
                time.sleep(POLL_SECONDS)
            else:
                wait([call], POLL_SECONDS)

    def _copied_disks(self, definition: ParsedDomain) -> list[Disk]:
        return [disk for disk in definition.domain.disks if disk.pool not in self.spec.shared_pools]

    def _await_job(self, pause_seconds: int) -> Mapping[str, Any] | None:
        """QEMU does not answer while it sends the rest of a paused guest. None: the domain has left."""
        patient_until = time.monotonic() + pause_seconds
        while True:
            try:
                return self.link.on_domain(self.spec.uuid, self._job, lane=LibvirtLane.STEER)
            except HypervisorError as error:
                if error.fault is not Fault.TIMED_OUT or time.monotonic() >= patient_until:
                    raise
            self.spec.progress(ProgressReport("copying the rest, guest paused"))

    def _is_migration(self, job: Mapping[str, Any]) -> bool:
        return bool(job.get("operation") == self.link.libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT)

    def _name_of(self, job: Mapping[str, Any]) -> str:
        lib = self.link.libvirt
        names = {
            lib.VIR_DOMAIN_JOB_OPERATION_BACKUP: "a backup",
            lib.VIR_DOMAIN_JOB_OPERATION_DUMP: "a memory dump",
            lib.VIR_DOMAIN_JOB_OPERATION_SNAPSHOT: "a snapshot",
            lib.VIR_DOMAIN_JOB_OPERATION_SAVE: "a save",
            lib.VIR_DOMAIN_JOB_OPERATION_START: "the start",
        }
        return f"{names.get(job.get('operation'), 'another job')} of the guest in libvirt"

    def _job(self, domain: Any) -> Mapping[str, Any]:
        """Return the statistics of the running job; empty if there is none."""
        try:
            stats: Mapping[str, Any] = domain.jobStats()
        except self.link.libvirt.libvirtError:
            if not domain.connect().isAlive():
                raise
            return {}  # the domain is off, or has just left
        return stats if stats["type"] != self.link.libvirt.VIR_DOMAIN_JOB_NONE else {}

    def _is_leaving(self, domain: Any) -> bool:
        """At the end of a migration, libvirt shows the domain as off and without a job before it undefines it."""
        lib = self.link.libvirt
        try:
            return tuple(domain.state()) == (lib.VIR_DOMAIN_SHUTOFF, lib.VIR_DOMAIN_SHUTOFF_MIGRATED)
        except lib.libvirtError as error:
            if error.get_error_code() != lib.VIR_ERR_NO_DOMAIN:
                raise
            return True

    def _steer(self, domain: Any, job: Mapping[str, Any], elapsed: float, pause_seconds: int) -> None:
        limit_mb = self.spec.bandwidth_mb
        if limit_mb and job.get("memory_total"):  # the memory starts with the share of one disk
            domain.migrateSetMaxSpeed(UNLIMITED_MB if pause_seconds else limit_mb)
        elif limit_mb:
            copied = self._copied_disks(self.link.definition(domain))
            if copied and pause_seconds:
                share_bandwidth(self.link.libvirt_qemu, domain, NO_LIMIT)
            elif len(copied) > 1:
                share_bandwidth(self.link.libvirt_qemu, domain, limit_mb)
        usual_ms = min(DOWNTIME_MS_MAX, DOWNTIME_MS + int(elapsed // DOWNTIME_STEP_SECONDS) * DOWNTIME_STEP_MS)
        domain.migrateSetMaxDowntime(max(usual_ms, pause_seconds * 1000))

    def _abort(self, domain: Any) -> None:
        if self._is_migration(self._job(domain)):  # another program's job may have followed since the last poll
            domain.abortJob()

    def _migrate(self, domain: Any) -> None:
        lib = self.link.libvirt
        is_saved = disk_changes.is_saved(domain)
        hardware = hardware_on_arrival(self.link.definition(domain).domain, self.spec, is_saved=is_saved)
        self.prepare(domain)
        stored = read_definition(domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE))
        self._require_copies_are_files(stored)
        self._require_files_defined(stored)
        for pool in stored.domain.pools:
            markers = self.storage.markers(self.spec.uuid, pool)
            markers.sending(self.spec.endpoint.uri, shared=pool in self.spec.shared_pools)
        state = domain.state()[0]
        if state == lib.VIR_DOMAIN_PMSUSPENDED:  # QEMU cannot move a guest that is suspended to memory
            domain.pMWakeup()
        elif state == lib.VIR_DOMAIN_CRASHED:  # the destination would resume it
            if self.spec.running:
                raise refused("the guest's kernel has just panicked")
            domain.destroy()
            self.prepare(domain)
        if not domain.isActive() and self.spec.running:
            raise refused("the guest has just stopped")
        root = self.storage.volumes(self.spec.uuid, stored.domain.pool)
        shares_variables = root.folder_is_in_pool and root.pool in self.spec.shared_pools
        if not shares_variables and domain.state()[0] != lib.VIR_DOMAIN_RUNNING:
            require_sent(root.folder)
        carries_tpm = self.tpm.must_travel(domain, self.spec.shared_pools)
        if not domain.isActive():
            # This definition holds only until the guest stops again.
            carrier = with_plain_cpu(domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE))
            if not is_saved:
                carrier = with_machine(carrier, self.spec.machine)
            carrier = carrier_xml(carrier, self.confinement.shared_cpus(domain.connect()))
            carrier = with_tpm(carrier, wanted=carries_tpm)
            domain = domain.connect().createXML(carrier, lib.VIR_DOMAIN_START_PAUSED)
        disk_changes.attach(lib, domain, self.storage)
        self._hand_over(domain, hardware)

    def _hand_over(self, domain: Any, hardware: Assignment) -> None:
        """Send the guest with the mark that decides how it continues (`guest/arrival.py`)."""
        lib = self.link.libvirt
        uuid = self.spec.uuid
        # If the guest releases a disk from now on, libvirt refuses this definition.
        live_xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_MIGRATABLE)
        self._require_all_data(domain, live_xml)
        pools = [disk.pool for disk in read_definition(live_xml).disks]
        lockless = [pool for pool in pools if not self.storage.volumes(uuid, pool).refuses_second_writer]
        if arrival.is_held(lib, domain):  # its memory may be outdated, which the next node would not know
            raise refused("the guest is still paused from its last migration; start it first")
        awaits_resume = full_pool.has_paused(lib, domain)  # read first, because the watcher may just be resuming it
        stays_paused = not awaits_resume and domain.state()[0] == lib.VIR_DOMAIN_PAUSED
        if lockless and not stays_paused:
            receipt = arrival.Receipt(lockless[0], uuid4().hex)
            self._send(domain, arrival.with_hold(live_xml, receipt), hardware, paused=True)
            if self._is_leaving(domain):  # libvirt reports success also if it could not end the source's process
                write = partial(arrival.write_receipt, self.storage, uuid, self.spec.endpoint.uri, receipt)
                in_thread("receipt", write)  # the report through the API must not wait for the pool
        elif awaits_resume:
            self._send(domain, arrival.with_resume(live_xml), hardware, paused=True)
        else:
            self._send(domain, arrival.without_mark(live_xml), hardware, paused=stays_paused)

    def _send(self, domain: Any, live_xml: str, hardware: Assignment, *, paused: bool) -> None:
        lib = self.link.libvirt
        disks = read_definition(live_xml).disks
        copied = [disk.target for disk in disks if disk.pool not in self.spec.shared_pools]
        flags = (
            lib.VIR_MIGRATE_PEER2PEER
            | lib.VIR_MIGRATE_PERSIST_DEST
            | lib.VIR_MIGRATE_UNDEFINE_SOURCE
            | lib.VIR_MIGRATE_AUTO_CONVERGE
        )
        if self._tracks_all_writes(domain, live_xml):  # otherwise libvirt pauses the guest once its disks are copied
            flags |= lib.VIR_MIGRATE_LIVE
        if paused:
            flags |= lib.VIR_MIGRATE_PAUSED
        stored_xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_MIGRATABLE)
        if not self.spec.running:  # the stored definition here keeps its type, in case the migration fails
            stored_xml = with_machine(stored_xml, read_definition(live_xml).machine)
            if self.spec.shared_cpu is not None:
                stored_xml = self.cpu_features.with_shared_cpu(domain.connect(), stored_xml, self.spec.shared_cpu)
        parameters: dict[str, str | int | list[str]] = {
            lib.VIR_MIGRATE_PARAM_DEST_XML: self._for_destination(live_xml, hardware),
            lib.VIR_MIGRATE_PARAM_PERSIST_XML: self._for_destination(stored_xml, hardware),
        }
        if self.spec.bandwidth_mb:
            # libvirt copies the disks side by side, each at this speed until `_steer` changes it
            parameters[lib.VIR_MIGRATE_PARAM_BANDWIDTH] = max(1, self.spec.bandwidth_mb // max(1, len(copied)))
        if copied:
            flags |= lib.VIR_MIGRATE_NON_SHARED_INC
        if copied and self.spec.shared_pools:  # by default, libvirt would also copy each shared disk onto itself
            parameters[lib.VIR_MIGRATE_PARAM_MIGRATE_DISKS] = copied
        address = urlsplit(self.spec.endpoint.uri)
        if address.scheme == TLS:
            flags |= lib.VIR_MIGRATE_TLS
            if domain.connect().getVersion() >= MEMORY_CONNECTIONS_SINCE_QEMU:
                flags |= lib.VIR_MIGRATE_PARALLEL
                parameters[lib.VIR_MIGRATE_PARAM_PARALLEL_CONNECTIONS] = MEMORY_CONNECTIONS
                # Without it, libvirt 9.0 then checks the certificate of the disk's connection against an empty name.
                parameters[lib.VIR_MIGRATE_PARAM_TLS_DESTINATION] = address.hostname or ""
            # By default QEMU would connect to the destination's own host name, which may not resolve here.
            parameters[lib.VIR_MIGRATE_PARAM_URI] = f"tcp://{address.netloc.removesuffix(f':{address.port}')}"
            with suppress(ValueError):  # with a host name, QEMU listens on all addresses
                parameters[lib.VIR_MIGRATE_PARAM_LISTEN_ADDRESS] = str(ip_address(address.hostname or ""))
        else:
            [libvirtd] = parse_qs(address.query)["socket"]
            # The path of a socket has at most 107 bytes.
            socket = Path(libvirtd).with_name(urlsafe_b64encode(domain.UUID()).decode().rstrip("="))
            parameters[lib.VIR_MIGRATE_PARAM_URI] = f"unix://{socket}"
            if self.spec.shared_pools:
                # libvirt never treats a local folder as shared. This is safe because both hosts use one page cache.
                flags |= lib.VIR_MIGRATE_UNSAFE
            if copied:
                parameters[lib.VIR_MIGRATE_PARAM_DISKS_URI] = f"unix://{socket}.d"
        # Holding the guest's writes to the speed of the copy lets the copy of a busy disk end.
        synchronous = newer_flag(lib, domain.connect(), "VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES")
        if synchronous and copied:
            try:
                domain.migrateToURI3(self.spec.endpoint.uri, parameters, flags | synchronous)
                return
            except lib.libvirtError as error:
                # An older destination refuses the flag before anything is sent, and the worker cannot ask its version.
                if error.get_error_code() != lib.VIR_ERR_INVALID_ARG:
                    raise
        domain.migrateToURI3(self.spec.endpoint.uri, parameters, flags)

    def _tracks_all_writes(self, domain: Any, live_xml: str) -> bool:
        """Ask the guest's own process, which may be older than the installed QEMU."""
        if ET.fromstring(live_xml).get("type") != "qemu":  # noqa: S314 - libvirt wrote it
            return True
        answer = self.link.libvirt_qemu.qemuMonitorCommand(domain, '{"execute": "query-version"}', 0)
        version = json.loads(answer)["return"]["qemu"]
        return (version["major"], version["minor"]) >= EMULATOR_TRACKS_WRITES_SINCE

    def _require_copies_are_files(self, stored: ParsedDomain) -> None:
        """The destination opens a network disk under the same name, so libvirt would copy it onto itself."""
        network_pools = {*self.storage.pools.network_access(), *self.spec.endpoint.network_access}
        for disk in self._copied_disks(stored):
            if disk.pool in network_pools:
                problem = f"pool {disk.pool} is another storage on the other node, and a migration copies only files"
                raise refused(f"{problem}; move disk {disk.name} to another pool first")

    def _require_files_defined(self, stored: ParsedDomain) -> None:
        """Only the disks of the definition are copied, but the clean-up deletes whole folders."""
        unshared = {*self.spec.pools, *stored.domain.pools} - self.spec.shared_pools
        for pool, volumes in self.storage.online(self.spec.uuid, unshared).items():
            defined = {disk.volume.basename for disk in stored.disks if disk.pool == pool}
            with file_errors("the guest's folder cannot be used"):
                present = {volume.basename for name in volumes.names() - {ROOT} for volume in volumes.find(name)}
            if undefined := sorted(present - defined):
                raise refused(
                    f"{undefined[0]} in pool {pool} would not be copied, because the guest's definition lacks it; "
                    "see `fleet ctl audit-domains` and `fleet storage leftovers`"
                )

    def _require_all_data(self, domain: Any, live_xml: str) -> None:
        """QEMU copies only the disks that it has. For any other, the destination has a blank file."""
        for disk in disk_changes.detached_disks(self.link.libvirt, domain, live_xml):
            volumes = self.storage.volumes(self.spec.uuid, disk.pool)
            with file_errors(f"disk {disk.name} cannot be read"):
                if disk.pool not in self.spec.shared_pools and not volumes.is_blank(disk.volume):
                    raise lacks_disk(disk.name)

    def _for_destination(self, xml: str, hardware: Assignment) -> str:
        endpoint = self.spec.endpoint
        shared = SharedCpus(endpoint.shared_cpus, are_remote=hardware.cell in endpoint.unshared_cells)
        if not self.spec.keeps_io_thread:
            xml = without_io_thread(xml)
        xml = with_buffered_disks(xml, self.spec.buffered_disks)
        xml = with_network_access(xml, endpoint.network_access)
        return with_hardware(self.rewrite(xml), hardware, NO_GPUS, shared)

    def _restore(self, domain: Any) -> bool:
        """Undo a failed migration: libvirt may leave the guest paused, and a stopped guest was started for it.

        Always True, so that the caller can distinguish it from the None of `on_domain` for a domain that has left.
        """
        lib = self.link.libvirt
        state, reason = domain.state()
        if state == lib.VIR_DOMAIN_PAUSED and not self.spec.running:
            domain.destroy()
        elif (state, reason) == (lib.VIR_DOMAIN_PAUSED, lib.VIR_DOMAIN_PAUSED_MIGRATION):
            domain.resume()
        if self.spec.bandwidth_mb and not self._job(domain):
            with suppress(lib.libvirtError):  # libvirt would apply the limit to the next migration too
                domain.migrateSetMaxSpeed(UNLIMITED_MB)
        return True
