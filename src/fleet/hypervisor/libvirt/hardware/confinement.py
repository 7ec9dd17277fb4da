"""Keeps fleet's guests without cores of their own on the shared CPUs.

Those are the online CPUs, less the dedicated set and the cores that any domain holds. A guest gets them in its
definition before each start. In between, `apply` changes only pins and metadata: it runs beside the guest's operations,
and defining the domain anew could undo a resize, or bring back a domain that has just been deleted.

A guest with huge pages in a cell without shared CPUs starts with a cgroup that allows only the memory of that cell.
Once it runs, it has all its pages. `apply` then allows every cell, so that a full cell cannot kill its emulator.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from fleet import sysfs
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.xml.domain import ParsedDomain, read_definition
from fleet.hypervisor.libvirt.xml.hardware import (
    ALL_CPUS,
    CONFINED_NAMESPACE,
    CONFINED_PREFIX,
    CONFINED_TAG,
    SharedCpus,
)
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors
from fleet.model.hardware.cpu_list import cpu_list_text, parse_cpu_list
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment
from fleet.sysfs.files import entries_of, text_of
from fleet.sysfs.topology import cpus_of, read_cells, read_online_cpus
from fleet.telemetry import get_logger, logged_errors

UNREADABLE: Final = "the host's CPUs cannot be read"

_log = get_logger(__name__)


class Confinement:
    """The methods that take a connection may block, so use them only inside `LibvirtConnection.call`."""

    def __init__(self, link: LibvirtConnection, dedicated_cpus: frozenset[int]) -> None:
        self._link = link
        self._dedicated_cpus = dedicated_cpus
        # These two spare a node without dedicated cores the list of its domains.
        self._reserves_nothing = False
        self._unneeded_at: int | None = None  # the count of events at which no guest had or needed a CPU set

    def shared_cpus(self, connection: Any, cell: int | None = None) -> SharedCpus:
        """A guest whose huge pages are in `cell` gets only the shared CPUs of that cell, if it has any."""
        return shared_cpus_of(self._reserved(connection), cell)

    def read_shared_cpus(self, cell: int | None = None) -> SharedCpus:
        """Like `shared_cpus`, from outside a call."""
        return self._link.call(partial(self.shared_cpus, cell=cell))

    def unshared_cells(self, connection: Any) -> tuple[int, ...]:
        reserved = self._reserved(connection)
        if not reserved:
            return ()
        return tuple(cell for cell, cpus in _cpus_by_cell().items() if cpus <= reserved)

    def apply(self) -> None:
        """A guest that fails does not hold up the others. One in a migration or a copy waits for the next call."""
        if self._unneeded_at == self._link.events.total() and self._link.alive:
            return
        failure = None
        for uuid, change, consequence in self._changes():
            try:
                self._link.on_domain(uuid, change, lane=LibvirtLane.GUEST)
            except HypervisorError as error:
                if error.fault is not Fault.NO_SUCH_DOMAIN:
                    failure = HypervisorError(error.fault, f"domain {uuid} {consequence}: {error.detail}")
        if failure is not None:
            raise failure

    def follow(self, taken: Assignment = NO_HARDWARE) -> None:
        """Call this when a guest may have taken or freed cores. Its operation does not fail for another guest."""
        if taken.cores:
            self._reserves_nothing = False
        if not self._reserves_nothing:
            with logged_errors(_log, "guests.not_confined"):
                self.apply()

    def _changes(self) -> Iterator[tuple[str, Callable[[Any], None], str]]:
        """Yield the uuid of a domain, what to do with it, and what a failure means."""
        for uuid, cpus in self._link.call(self._outdated).items():
            yield uuid, partial(self._pin, cpus=cpus), f"cannot move to CPUs {cpus}"
        for uuid, cells in self._link.call(self._restricted).items():
            yield uuid, partial(self._allow_cells, cells=cells), "stays bound to its cell"

    def _reserved(self, connection: Any) -> frozenset[int]:
        if self._reserves_nothing:
            return frozenset()
        return self._note_reserved(self._link.definitions(connection))

    def _note_reserved(self, definitions: Iterable[ParsedDomain]) -> frozenset[int]:
        held = {cpu for definition in definitions for cpu in definition.domain.hardware.cpus}
        reserved = self._dedicated_cpus | held
        self._reserves_nothing = not reserved
        return reserved

    def _outdated(self, connection: Any) -> dict[str, str]:
        """Return the right CPU list of each guest that has another, by uuid."""
        events = self._link.events.total()
        definitions = self._link.definitions(connection)
        reserved = self._note_reserved(definitions)
        guests = list(filter(_shares_cpus, definitions))
        cells = {guest.domain.hardware.cell for guest in guests}
        shared = {cell: shared_cpus_of(reserved, cell).cpus for cell in cells}
        confined = [guest for guest in guests if guest.is_confined or shared[guest.domain.hardware.cell]]
        if not confined:
            self._unneeded_at = events
            return {}
        all_cpus = cpu_list_text(_online_cpus())  # libvirt has no call that removes a pin
        outdated = {}
        for guest in confined:
            cpus = shared[guest.domain.hardware.cell] or all_cpus
            if guest.cpu_lists != {cpus}:
                outdated[guest.domain.uuid] = cpus
        return outdated

    def _pin(self, domain: Any, cpus: str) -> None:
        """The live definition comes last. It is the one that is compared, so work that is cut short is repeated."""
        lib = self._link.libvirt
        if not _shares_cpus(self._link.definition(domain)):  # `assign`, which has the same lane, came first
            return
        scopes = [lib.VIR_DOMAIN_AFFECT_CONFIG] if domain.isPersistent() else []
        numbers = parse_cpu_list(cpus)
        if domain.isActive():
            if self._has_job(domain):  # libvirt would wait for its end
                return
            scopes.append(lib.VIR_DOMAIN_AFFECT_LIVE)
            if self._link.host(domain.connect()).qemu_user is None:
                _pin_own_process(domain.UUIDString(), numbers)
        mask = tuple(cpu in numbers for cpu in range(max(numbers) + 1))
        mark = f"<{CONFINED_TAG}/>"
        for scope in scopes:
            # Each write is an event, and a pin that keeps failing must not wake the watchers each time.
            if not self._is_marked(domain, scope):
                domain.setMetadata(lib.VIR_DOMAIN_METADATA_ELEMENT, mark, CONFINED_PREFIX, CONFINED_NAMESPACE, scope)
            for vcpu in range(domain.vcpusFlags(scope | lib.VIR_DOMAIN_VCPU_MAXIMUM)):
                domain.pinVcpuFlags(vcpu, mask, scope)
            for thread, _ in domain.ioThreadInfo(scope):
                domain.pinIOThread(thread, mask, scope)
            domain.pinEmulator(mask, scope)
        self._link.changed(domain.UUIDString())

    def _restricted(self, connection: Any) -> dict[str, str]:
        """Return the list of all cells with memory for each active guest that may use only its own cell, by uuid."""
        active = self._link.definitions(connection, self._link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
        uuids = [guest.domain.uuid for guest in active if guest.is_restricted_to_cell]
        if not uuids:
            return {}
        with file_errors(UNREADABLE, transient=True):
            cells = [cell.number for cell in read_cells(sysfs.ROOT) if cell.memory_mb]
        return dict.fromkeys(uuids, cpu_list_text(cells)) if len(cells) > 1 else {}

    def _allow_cells(self, domain: Any, cells: str) -> None:
        """The stored definition keeps the one cell, from which the next start must take its pages."""
        lib = self._link.libvirt
        if domain.state()[0] == lib.VIR_DOMAIN_RUNNING and not self._has_job(domain):
            domain.setNumaParameters({lib.VIR_DOMAIN_NUMA_NODESET: cells}, lib.VIR_DOMAIN_AFFECT_LIVE)
            self._link.changed(domain.UUIDString())

    def _has_job(self, domain: Any) -> bool:
        """`controlInfo` never waits, but shows a migration or a copy only while a short call is under way too."""
        lib = self._link.libvirt
        if domain.controlInfo()[0] == lib.VIR_DOMAIN_CONTROL_JOB:
            return True
        try:
            return bool(domain.jobInfo()[0] != lib.VIR_DOMAIN_JOB_NONE)
        except lib.libvirtError as error:
            if error.get_error_code() != lib.VIR_ERR_OPERATION_UNSUPPORTED:
                raise
            return True  # an incoming migration, of which only the source has figures

    def _is_marked(self, domain: Any, scope: int) -> bool:
        lib = self._link.libvirt
        flags = lib.VIR_DOMAIN_XML_INACTIVE if scope == lib.VIR_DOMAIN_AFFECT_CONFIG else 0
        return read_definition(domain.XMLDesc(flags)).is_confined


def shared_cpus_of(reserved: frozenset[int], cell: int | None) -> SharedCpus:
    if not reserved and cell is None:
        return ALL_CPUS
    online = _online_cpus()
    shared = (online - reserved) or online  # a host that has lost all its other CPUs must still run its guests
    local = shared if cell is None else shared & _cpus_by_cell().get(cell, frozenset())
    if not local:
        return SharedCpus(cpu_list_text(shared), are_remote=True)
    return ALL_CPUS if local == online else SharedCpus(cpu_list_text(local))


def _shares_cpus(definition: ParsedDomain) -> bool:
    domain = definition.domain
    return domain.owned and not domain.adopted and not domain.hardware.cores


def _online_cpus() -> frozenset[int]:
    with file_errors(UNREADABLE, transient=True):
        return read_online_cpus(sysfs.ROOT)


def _cpus_by_cell() -> dict[int, frozenset[int]]:
    with file_errors(UNREADABLE, transient=True):
        return {cell.number: cpus_of([cell]) for cell in read_cells(sysfs.ROOT)}


def _pin_own_process(uuid: str, cpus: frozenset[int]) -> None:
    """An unprivileged libvirtd has no cgroups, and moves only one of the emulator's threads. Its QEMU has our user."""
    for process in Path("/proc").glob("[0-9]*"):
        if f"\0-uuid\0{uuid}\0" in text_of(process / "cmdline"):
            for thread in entries_of(process / "task"):
                with suppress(OSError):  # it has ended
                    os.sched_setaffinity(int(thread.name), cpus)
