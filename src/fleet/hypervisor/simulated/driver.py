"""The simulated hypervisor: domain states in one JSON file per node, with optional faults and delays."""

import fcntl
import shutil
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.hypervisor import hardware_rules
from fleet.hypervisor.contract import (
    DEFAULT_GRACE,
    DiskCopyOut,
    DiskMoveSpec,
    DiskSource,
    Grace,
    Hypervisor,
    MigrationSpec,
)
from fleet.hypervisor.disk_rules import disk_in_use, lacks_file, require_data_disk, spare_in_use
from fleet.hypervisor.simulated.disks import SimulatedDisk
from fleet.hypervisor.simulated.faults import Call, FaultPlan, Wait
from fleet.hypervisor.simulated.state import SimulatedState, read_state, write_state
from fleet.model.base.units import GIB
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk, gb_by_pool
from fleet.model.domains.domain import Domain, DomainRecord, DomainState, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import (
    Fault,
    HypervisorError,
    file_errors,
    raise_if_cancelled,
    refused,
    unfit_request,
)
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.domains.present_virtual_hardware import as_fact
from fleet.model.image import Image
from fleet.model.instances.sizes import GuestSizes, Size
from fleet.model.instances.stored_request import only_fields
from fleet.model.operations.progress import Cancelled, Progress, ProgressReport, never, no_progress
from fleet.model.power.idleness import Activity
from fleet.model.shutdown import CutCause
from fleet.storage.incoming import receive_file
from fleet.storage.incoming_disk import IncomingDisk

MIGRATION_POLL_SECONDS: Final = 0.1
MAX_VCPUS: Final = 255  # the limit of QEMU without a special interrupt controller


@dataclass(eq=False)
class SimulatedHypervisor(Hypervisor):
    """Several processes may share the file: writers lock it and replace it atomically."""

    path: Path
    vcpu_limit: int | None = MAX_VCPUS
    plan: FaultPlan = field(default_factory=FaultPlan)
    occupies_disk: bool = True  # False on a real machine, whose measured file system does not hold these disks
    sleep: Callable[[float], None] = time.sleep

    def domains(self) -> Sequence[Domain]:
        if "domains" in self.plan.delays or self.plan.may_fail("domains"):
            with self._call("domains") as state:
                return list(state.domains.values())
        return list(read_state(self.path).domains.values())

    def max_vcpus(self) -> int | None:
        return self.vcpu_limit

    def fetch_image(self, image: Image, progress: Progress, cancelled: Cancelled) -> None:
        if "fetch_image" in self.plan.delays:
            self._wait("fetch_image", f"downloading {image.name}", progress, cancelled)

    def create(self, spec: DomainSpec, progress: Progress = no_progress) -> None:
        spec.require_vcpus(self.vcpu_limit)
        domain = Domain(
            uuid=spec.uuid,
            name=spec.name,
            state=DomainState.RUNNING if spec.starts else DomainState.SHUT_OFF,
            vcpus=spec.cpus,
            memory_mb=spec.memory_mb,
            disk_gb=spec.disk_gb,
            owned=True,
            pool=spec.pool,
            data_disks=spec.data_disks,
            disk_occupied_mb=self._occupied_mb(spec.disks),
            gpu_uuids=spec.gpu_uuids,
            hardware=spec.hardware,
            request={**spec.request, "namespace": spec.namespace},
            revision=spec.revision,
            protected=spec.protected,
            protected_by=spec.protected_by,
            user_data_sha256=spec.user_data_sha256,
            disk_ids=spec.disk_ids,
            present_hardware=spec.virtual_hardware.stored(),
        )
        with self._call("create") as state:
            if spec.uuid not in state.domains:
                state.put_cdroms(spec)
                state.reset_variables(spec)
            spec.require_match(state.domains.setdefault(spec.uuid, domain))
            state.write_files(spec.uuid, spec.disks)
            if spec.own_disk:
                state.own_disks.add(spec.uuid)

    def copy_disk(self, source: str, spec: DomainSpec, progress: Progress, cancelled: Cancelled) -> None:
        self._wait("copy_disk", "copying the disk", progress, cancelled)
        with self._call("copy_disk", delayed=False) as state:
            if not state.domains.keys() & {source, spec.uuid}:
                raise refused("the source's domain is no longer on this node")
            for disk in spec.disks if spec.uuid not in state.domains else ():
                original = SimulatedDisk(self._disk_path(source, disk.name), disk.size_gb * GIB)
                original.copy_to(replace(original, path=self._disk_path(spec.uuid, disk.name)))
            state.write_files(spec.uuid, spec.disks)

    @contextmanager
    def copy_out(self, uuid: str, cancelled: Cancelled, *, names: Sequence[str] = (ROOT,)) -> Iterator[DiskCopyOut]:
        self._wait("copy_out", "copying the disk", no_progress, cancelled)
        with self._call("copy_out", delayed=False) as state:
            domain = state.get(uuid)
            if not domain.owned or domain.adopted or not domain.disk_gb:
                raise unfit_request(f"{domain.name} has no disk that fleet created")
            sizes_gb = state.disk_sizes(uuid)
            if missing := sorted(set(names) - sizes_gb.keys()):
                raise unfit_request(f"{domain.name} has no disk {', '.join(missing)}")
        copies = {name: SimulatedDisk(self._copies_of(uuid) / f"{name}.raw", sizes_gb[name] * GIB) for name in names}
        try:
            with file_errors("the disk cannot be copied"):
                for name, copy in copies.items():
                    self.disk(uuid, name).copy_to(copy)
            yield DiskCopyOut(disks=copies, variables=None, frozen=False)
        finally:
            self.discard_copy(uuid)

    def disk(self, uuid: str, name: str = ROOT) -> SimulatedDisk:
        """Open a disk as its guest would. Its content follows forks and migrations, but no evacuation."""
        return SimulatedDisk(self._disk_path(uuid, name), read_state(self.path).disk_sizes(uuid)[name] * GIB)

    def _disk_path(self, uuid: str, name: str) -> Path:
        return self._disks_of(uuid) / f"{name}.raw"

    def _disks_of(self, uuid: str) -> Path:
        return self.path.with_name(f"{self.path.stem}.{uuid}.disks")

    def discard_copy(self, uuid: str) -> None:
        with file_errors("the copy of the disk cannot be removed", transient=True), suppress(FileNotFoundError):
            shutil.rmtree(self._copies_of(uuid))

    def install_disk(
        self, spec: DomainSpec, source: DiskSource, progress: Progress, cancelled: Cancelled, *, replaces: bool = False
    ) -> None:
        """The variables are received and checked, and then dropped."""
        if not replaces and spec.uuid in read_state(self.path).domains:
            return
        self._wait("install_disk", "downloading the snapshot", progress, cancelled)
        disks = [disk for disk in spec.disks if disk.name in source.disks]
        temporary = self._copies_of(spec.uuid) / "variables"
        with file_errors("the snapshot cannot be written"):
            temporary.parent.mkdir(exist_ok=True)
        try:
            if source.variables is not None:
                receive_file(source.variables, temporary, cancelled)
            drafts = {}
            for disk in disks:
                draft = SimulatedDisk(temporary.with_name(f"{disk.name}.draft"), disk.size_gb * GIB)
                draft.path.write_bytes(b"")
                for index, block in IncomingDisk(source.disks[disk.name], disk, progress, cancelled).blocks():
                    draft.write(index * BLOCK_BYTES, block)
                drafts[disk] = draft.path
            source.before_swap()
            self._swap_in(spec, drafts, replaces=replaces)
        finally:
            self.discard_copy(spec.uuid)

    def _swap_in(self, spec: DomainSpec, drafts: Mapping[Disk, Path], *, replaces: bool) -> None:
        with self._call("install_disk", delayed=False) as state:
            if replaces:
                if state.get(spec.uuid).state.holds_capacity:
                    raise refused(f"{spec.name} is running; stop it first")
                state.domains[spec.uuid] = replace(state.get(spec.uuid), stopped_by=None)
                if any(disk.name == ROOT for disk in drafts):
                    state.own_disks.add(spec.uuid)
                for disk in drafts:
                    state.define_disk(spec.uuid, disk)
                self._count_occupied(state, spec.uuid)
            state.write_files(spec.uuid, drafts)
            self._disks_of(spec.uuid).mkdir(exist_ok=True)
            for disk, draft in drafts.items():
                draft.replace(self._disk_path(spec.uuid, disk.name))

    def _copies_of(self, uuid: str) -> Path:
        return self.path.with_name(f"{self.path.stem}.{uuid}.copies")

    def guest(self, uuid: str) -> GuestInfo:
        state = read_state(self.path)
        if uuid not in state.domains:
            return GuestInfo()
        domain = replace(state.get(uuid), own_disk=uuid in state.own_disks)
        return GuestInfo(traits=domain.traits, virtual_hardware=domain.present_hardware)

    def activity(self) -> Mapping[str, Activity]:
        """Simulated guests do no work."""
        return {
            uuid: Activity() for uuid, one in read_state(self.path).domains.items() if one.state is DomainState.RUNNING
        }

    def save(self, uuid: str, progress: Progress, cancelled: Cancelled) -> None:
        if read_state(self.path).get(uuid).stopped_by == StopCause.SAVED:
            return
        self._wait("save", "saving its memory", progress, cancelled)
        with self._call("save", delayed=False) as state:
            if state.get(uuid).state is not DomainState.RUNNING:
                raise refused(f"domain {uuid} does not run")
            state.domains[uuid] = replace(state.get(uuid), state=DomainState.SHUT_OFF, stopped_by=StopCause.SAVED)

    def _wait(self, call: Call | Wait, activity: str, progress: Progress, cancelled: Cancelled) -> None:
        """Spend the call's delay in steps, so that it shows progress and can be cancelled."""
        polls = round(self.plan.delays.get(call, 0.0) / MIGRATION_POLL_SECONDS) + 1
        for poll in range(polls):
            if poll:
                self.sleep(MIGRATION_POLL_SECONDS)
            progress(ProgressReport(activity, poll * 100 // polls, (polls - poll,)))
            raise_if_cancelled(cancelled)

    def _await_shutdown(self, uuid: str, cancelled: Cancelled, grace: Grace) -> None:
        needed_seconds = self.plan.delays.get("shutdown", 0.0)
        domain = read_state(self.path).domains.get(uuid) if needed_seconds else None
        if domain is None or not domain.state.holds_capacity:
            return
        if domain.state is DomainState.CRASHED:
            grace.before_cut(CutCause.CRASHED)
            return
        for _ in range(round(min(needed_seconds, grace.seconds) / MIGRATION_POLL_SECONDS)):
            raise_if_cancelled(cancelled)
            self.sleep(MIGRATION_POLL_SECONDS)
        if needed_seconds > grace.seconds:
            grace.before_cut(CutCause.TIMEOUT)

    def start(self, uuid: str, progress: Progress = no_progress) -> None:
        with self._call("start") as state:
            state.domains[uuid] = replace(state.get(uuid), state=DomainState.RUNNING, stopped_by=None, paused_by=None)

    def start_from_cdrom(self, uuid: str, progress: Progress = no_progress) -> None:
        if not any(read_state(self.path).cdroms.get(uuid, ())[:1]):
            raise refused("the guest has no CD-ROM in drive 1")
        self.start(uuid, progress)

    def put_virtual_hardware(self, spec: DomainSpec) -> bool:
        wanted = spec.virtual_hardware.stored()
        seen = read_state(self.path).domains.get(spec.uuid)
        if not wanted and not spec.variables_reset and (seen is None or not seen.present_hardware):
            return True
        with self._locked() as state:
            domain = state.get(spec.uuid)
            if not domain.state.holds_capacity and domain.stopped_by != StopCause.SAVED:
                state.put_hardware(spec)
                state.reset_variables(spec)
            is_reset = spec.variables_reset in {"", state.resets.get(spec.uuid)}
            return is_reset and as_fact(state.get(spec.uuid).present_hardware) == wanted

    def has_reset_variables(self, uuid: str, reset_id: str) -> bool:
        return read_state(self.path).resets.get(uuid) == reset_id

    def change_cdrom(self, spec: DomainSpec, drive: int) -> bool:
        with self._call("change_disc") as state:
            state.require_awake(spec.uuid)
            if not state.get(spec.uuid).state.holds_capacity:
                state.put_hardware(spec)
            elif spec.uuid in state.cdroms:
                state.put_cdroms(spec)
            else:
                return False
        return True

    def assign(self, spec: DomainSpec) -> None:
        with self._call("assign") as state:
            domain = state.get(spec.uuid)
            if hardware_rules.is_assigned(domain, spec):
                return
            is_saved = domain.stopped_by == StopCause.SAVED
            hardware_rules.require_assignable(domain, spec, has_process=domain.state.holds_capacity, is_saved=is_saved)
            state.domains[spec.uuid] = replace(domain, hardware=spec.hardware, gpu_uuids=spec.gpu_uuids)
            if hardware_rules.takes_size(domain, spec):
                state.resize(spec.uuid, Size(spec.cpus, spec.memory_mb, domain.disk_gb))

    def rescue(self, spec: DomainSpec, progress: Progress, cancelled: Cancelled) -> None:
        self._wait("rescue", "waiting for the rescue system to boot", progress, cancelled)
        with self._call("rescue", delayed=False) as state:
            domain = state.get(spec.uuid)
            if domain.state.holds_capacity and spec.uuid not in state.rescues:
                raise refused(f"{spec.name} is running; stop it first")
            state.require_awake(spec.uuid)
            state.domains[spec.uuid] = replace(domain, state=DomainState.RUNNING, stopped_by=None)
            state.rescues.add(spec.uuid)

    def is_in_rescue(self, uuid: str) -> bool:
        return uuid in read_state(self.path).rescues

    def remove_rescue(self, uuid: str, pool: str) -> None:
        with self._call("remove_rescue") as state:
            if uuid in state.rescues:
                state.domains[uuid] = replace(state.get(uuid), state=DomainState.SHUT_OFF, paused_by=None)

    def resume(self, uuid: str) -> None:
        domain = read_state(self.path).domains.get(uuid)
        if domain is not None and domain.paused_by:
            self.start(uuid)

    def end_panic(self, uuid: str, *, resume: bool) -> None:
        with self._locked() as state:
            domain = state.domains.get(uuid)
            if domain is not None and domain.state is DomainState.CRASHED:
                state.domains[uuid] = replace(domain, state=DomainState.RUNNING if resume else DomainState.SHUT_OFF)

    def stop(
        self, uuid: str, *, force: bool = False, cancelled: Cancelled = never, grace: Grace = DEFAULT_GRACE
    ) -> None:
        if not force:
            self._await_shutdown(uuid, cancelled, grace)
        with self._call("stop") as state:
            if uuid in state.domains:
                state.domains[uuid] = replace(
                    state.get(uuid), state=DomainState.SHUT_OFF, stopped_by=None, paused_by=None, detached_disks=()
                )
                state.resize(uuid, state.sizes(uuid).target)

    def reboot(self, uuid: str, cancelled: Cancelled = never, grace: Grace = DEFAULT_GRACE) -> None:
        domain = read_state(self.path).domains.get(uuid)
        if domain is None or not domain.state.holds_capacity:
            raise refused(f"domain {uuid} does not run")
        self._await_shutdown(uuid, cancelled, grace)
        if domain.state is DomainState.CRASHED:
            self.start(uuid)

    def resize(self, uuid: str, target: Size, cancelled: Cancelled = never) -> None:
        with self._call("resize") as state:
            hardware_rules.require_threads(state.get(uuid), target.cpus)
            state.resize(uuid, target)
            self._count_occupied(state, uuid)

    def sizes(self, uuid: str) -> GuestSizes:
        return read_state(self.path).sizes(uuid)

    def disk_sizes(self) -> Mapping[str, Mapping[str, int]]:
        state = read_state(self.path)
        return {uuid: sizes for uuid in state.domains if (sizes := state.disk_sizes(uuid))}

    def surviving_disks(self, uuid: str, disks: Sequence[Disk]) -> Collection[str]:
        """A simulated root disk is a part of its domain, and goes with it."""
        return read_state(self.path).data_files.get(uuid, {}).keys() & {disk.name for disk in disks}

    def add_disk(self, uuid: str, disk: Disk) -> bool:
        with self._call("add_disk") as state:
            if state.get(uuid).disk_named(disk.name) is None:
                state.require_awake(uuid)
                state.define_disk(uuid, disk)
                self._count_occupied(state, uuid)
            elif state.disk_sizes(uuid).get(disk.name) == 0:
                raise lacks_file(disk.name)
        return disk.name not in self.attach_disks(uuid)

    def grow_disk(self, uuid: str, name: str, size_gb: int) -> None:
        with self._call("grow_disk") as state:
            disk = state.get(uuid).disk_named(name)
            if disk is None:
                raise refused(f"the guest has no disk {name}")
            present_gb = state.disk_sizes(uuid).get(name)
            if present_gb == 0:
                raise lacks_file(name)
            if present_gb is None or size_gb > present_gb:
                state.require_awake(uuid)
                state.define_disk(uuid, replace(disk, size_gb=size_gb))
                self._count_occupied(state, uuid)

    def release_disk(self, uuid: str, name: str, cancelled: Cancelled = never) -> None:
        require_data_disk(name)
        self._wait("release_disk", "waiting for the guest", no_progress, cancelled)
        with self._call("release_disk", delayed=False) as state:
            domain = state.domains.get(uuid)
            if domain is None or domain.disk_named(name) is None or name in domain.detached_disks:
                return
            state.require_awake(uuid)
            if domain.state is DomainState.RUNNING:
                state.domains[uuid] = replace(domain, detached_disks=(*domain.detached_disks, name))
            elif domain.state.holds_capacity:
                raise disk_in_use(name, "it is paused; start or stop it first")

    def delete_disk(self, uuid: str, disk: Disk) -> None:
        require_data_disk(disk.name)
        with self._call("delete_disk") as state:
            domain = state.domains.get(uuid)
            if domain is not None and domain.disk_named(disk.name) is not None:
                state.require_awake(uuid)
                if domain.state.holds_capacity and disk.name not in domain.detached_disks:
                    raise disk_in_use(disk.name, "it is still attached")
                state.domains[uuid] = replace(
                    domain,
                    data_disks=tuple(kept for kept in domain.data_disks if kept.name != disk.name),
                    detached_disks=tuple(name for name in domain.detached_disks if name != disk.name),
                )
                self._count_occupied(state, uuid)
            state.data_files.get(uuid, {}).pop(disk.name, None)
            self._disk_path(uuid, disk.name).unlink(missing_ok=True)

    def move_disk(self, spec: DiskMoveSpec) -> None:
        """A simulated disk has one file in any pool, so no spare remains."""
        read_state(self.path).require_awake(spec.uuid)
        self._wait("move_disk", "copying the disk", spec.progress, spec.cancelled)
        spec.before_switch()
        with self._call("move_disk", delayed=False) as state:
            disk = state.get(spec.uuid).disk_named(spec.disk.name)
            if disk is None or not state.disk_sizes(spec.uuid).get(disk.name):
                raise lacks_file(spec.disk.name)
            state.define_disk(spec.uuid, replace(disk, pool=spec.disk.pool))
            self._count_occupied(state, spec.uuid)

    def settle_disk_move(self, uuid: str, name: str) -> str | None:
        disk = read_state(self.path).get(uuid).disk_named(name)
        return None if disk is None else disk.pool

    def discard_spare(self, uuid: str, name: str, pool: str, suffix: str | None = None) -> str | None:
        if self.settle_disk_move(uuid, name) in {None, pool}:
            raise spare_in_use(name, pool)
        return None

    def attach_disks(self, uuid: str) -> tuple[str, ...]:
        with self._locked() as state:
            if uuid in state.domains:
                state.domains[uuid] = replace(state.get(uuid), detached_disks=())
        return ()

    def _count_occupied(self, state: SimulatedState, uuid: str) -> None:
        domain = state.get(uuid)
        state.domains[uuid] = replace(domain, disk_occupied_mb=self._occupied_mb(domain.disks))

    def _occupied_mb(self, disks: Iterable[Disk]) -> int:
        return gb_by_pool(disks)[DEFAULT_POOL] * 1024 if self.occupies_disk else 0

    def adopt(self, uuid: str, name: str, namespace: str) -> None:
        with self._locked() as state:
            domain = state.get(uuid)
            if not domain.owned:
                state.domains[uuid] = replace(
                    domain,
                    owned=True,
                    adopted=True,
                    name=name,
                    hypervisor_name=domain.name,
                    request={"namespace": namespace},
                    disk_occupied_mb=self._occupied_mb(domain.disks),
                )

    def read_record(self, uuid: str) -> DomainRecord | None:
        domain = read_state(self.path).domains.get(uuid)
        return None if domain is None else domain.record

    def write_record(self, uuid: str, record: DomainRecord) -> None:
        with self._locked() as state:
            domain = state.domains.get(uuid)
            if domain is None:
                return
            if not domain.owned:
                raise refused(f"domain {uuid} ({domain.name}) was not made by fleet")
            kept = only_fields(domain.request, {"namespace", *Size._fields})
            state.domains[uuid] = replace(
                domain,
                name=record.name,
                request={**record.request, **kept},
                revision=record.revision,
                protected=record.protected,
                protected_by=record.protected_by,
                user_data_sha256=record.user_data_sha256,
                disk_ids=record.disk_ids,
            )

    def delete(self, uuid: str, *, keep_disks: bool = False, pools: Collection[str] = (DEFAULT_POOL,)) -> None:
        self.discard_copy(uuid)
        with self._call("delete") as state:
            state.domains.pop(uuid, None)
            if not keep_disks:
                state.remove_files(uuid, pools)
                shutil.rmtree(self._disks_of(uuid), ignore_errors=True)

    def set_aside(self, uuid: str, suffix: str, pool: str = DEFAULT_POOL) -> str | None:
        """A simulated node keeps no leftovers."""
        with self._locked() as state:
            state.remove_files(uuid, [pool])
        return None

    def receive(
        self, spec: DomainSpec, progress: Progress = no_progress, *, shared_pools: frozenset[str] = frozenset()
    ) -> Sequence[str]:
        with self._call("receive") as state:
            if spec.uuid in state.domains:
                raise HypervisorError(Fault.DOMAIN_DIFFERS, f"a domain {spec.uuid} is on this node already")
            state.write_files(spec.uuid, [disk for disk in spec.disks if disk.pool not in shared_pools])
        return ()

    def has_own_copy(self, uuid: str, pool: str = DEFAULT_POOL) -> bool:
        return True

    def migrate(self, spec: MigrationSpec) -> None:
        """The endpoint's URI is the name of a node whose file is in the same folder."""
        polls = round(self.plan.delays.get("migrate", 0.0) / MIGRATION_POLL_SECONDS) + 1
        began = time.monotonic()
        for poll in range(polls):
            if poll:  # the polls themselves must not lengthen the delay
                self.sleep(
                    min(MIGRATION_POLL_SECONDS, max(0, began + poll * MIGRATION_POLL_SECONDS - time.monotonic()))
                )
            domains = read_state(self.path).domains
            if spec.uuid not in domains:
                return
            spec.progress(ProgressReport("copying", poll * 100 // polls, (polls - poll,)))
            if spec.cancelled():
                raise HypervisorError(Fault.CANCELLED, "the migration was cancelled")
            if spec.allowed_pause():
                break
        domain = domains[spec.uuid]
        hardware = hardware_rules.hardware_on_arrival(domain, spec, is_saved=domain.stopped_by == StopCause.SAVED)
        # Only one file is locked at a time. A crash in between leaves the domain on both nodes until the next call.
        destination = simulated_hypervisor(self.path.parent, spec.endpoint.uri)
        with suppress(FileNotFoundError):
            self._disks_of(spec.uuid).rename(destination._disks_of(spec.uuid))  # noqa: SLF001 - it is of this class
        source = read_state(self.path)
        destination.put(
            replace(domain, hardware=hardware, gpu_uuids=(), detached_disks=()),
            own_disk=spec.uuid in source.own_disks,
            cdroms=source.cdroms.get(spec.uuid),
        )
        with self._call("migrate", delayed=False) as state:
            state.domains.pop(spec.uuid, None)
            state.remove_files(spec.uuid, spec.shared_pools)  # only the node of the guest lists a shared file

    def put(self, domain: Domain, *, own_disk: bool = False, cdroms: list[str] | None = None) -> None:
        with self._locked() as state:
            state.domains[domain.uuid] = domain
            state.write_files(domain.uuid, domain.disks)
            if own_disk:
                state.own_disks.add(domain.uuid)
            if cdroms is not None:
                state.cdroms[domain.uuid] = cdroms

    @contextmanager
    def _call(self, call: Call, *, delayed: bool = True) -> Iterator[SimulatedState]:
        """Run the block under the lock, with the delay and the failure that the plan has for this call."""
        if delayed and (seconds := self.plan.delays.get(call)):
            self.sleep(seconds)
        with self._locked() as state:
            failure = None
            if self.plan.may_fail(call):
                state.calls[call] = state.calls.get(call, 0) + 1
                failure = self.plan.failure(self.path.stem, call, state.calls[call])
            if failure is None or failure.effect == "done":
                yield state  # otherwise the error below is raised on entry, and the block never runs
        if failure is not None:
            effect = "its answer was lost" if failure.effect == "done" else "nothing was done"
            raise HypervisorError(failure.fault, f"simulated failure of {call}: {effect}", transient=failure.transient)

    @contextmanager
    def _locked(self) -> Iterator[SimulatedState]:
        with (
            file_errors("the state cannot be written", Fault.UNREACHABLE),
            Path(f"{self.path}.lock").open("ab") as lock,
        ):
            fcntl.flock(lock, fcntl.LOCK_EX)
            state = read_state(self.path)
            try:
                yield state
            finally:  # a refused call is counted too
                write_state(self.path, state)


def simulated_hypervisor(
    folder: Path, node: str, *, max_vcpus: int | None = MAX_VCPUS, faults: Any = None, occupies_disk: bool = True
) -> SimulatedHypervisor:
    folder.mkdir(parents=True, exist_ok=True)
    plan = FaultPlan.parse(faults or {}, where=f"faults of {node}")
    return SimulatedHypervisor(folder / f"{quote(node, safe='')}.json", max_vcpus, plan, occupies_disk)
