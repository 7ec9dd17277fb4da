"""Calls to libvirt with deadlines, reconnects, and a cache of definitions that events invalidate.

A libvirt call blocks for as long as libvirtd or a guest hangs. So each call runs in its own thread, which is abandoned
at the deadline.

By default, libvirtd serves 5 calls of one connection at a time, and 20 of all its clients. So each call borrows a
connection of its own, events have another one, and the calls that can take long share only some of the 20 threads:

| lane | what the call may wait for | examples | at a time |
|---|---|---|---|
| `QUICK` | only libvirtd | list, destroy, undefine | CALLS_MAX |
| `GUEST` | a QEMU or a guest agent | start, power button, addresses | 6, one for each domain |
| `JOB` | a transfer, or the guest's cooperation | migrate, save, resize | 6, one for each domain |
| `STEER` | the QEMU of a job | read its progress, abort it | 4, one for each domain |
| `STATS` | each QEMU in turn | the statistics of all domains | 3 |

A call may wait for room in its lane for as long as it may then run. An abandoned call keeps its place until libvirt
answers.

A domain is *stalled* while one of its pools makes QEMU wait (`Pool.require_unstalled`). Statistics leave it out. If
calls on such domains hold places in a full lane, the other domains get up to SPARE_PLACES more.
"""

import errno
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import Any, Final, TypeVar

from fleet.hypervisor.libvirt.host import TEST, Host, read_host
from fleet.hypervisor.libvirt.lock_conflict import lock_conflict
from fleet.hypervisor.libvirt.xml.domain import ParsedDomain, read_definition
from fleet.model.domains.driver_errors import Fault, HypervisorError, raise_if_cancelled, refused
from fleet.model.operations.progress import Cancelled, never
from fleet.model.power import power_limits
from fleet.time_limit import in_thread

T = TypeVar("T")

CALL_SECONDS: Final = 15.0
DISK_CALL_SECONDS: Final = 90.0  # a step in the copy or replacement of disks
COPY_SECONDS: Final = 365 * 86_400  # a call's limit cannot grow, so the caller of a copy keeps a `CopyDeadline`
CALLS_MAX: Final = 32
SPARE_PLACES: Final = 2
CANCEL_POLL_SECONDS: Final = 0.5
# Calls to a dead peer end only when the keep-alive closes the connection.
KEEP_ALIVE_SECONDS: Final = 5
KEEP_ALIVE_PROBES: Final = 3
CHANGE_EVENTS: Final = ("METADATA_CHANGE", "DEVICE_ADDED", "DEVICE_REMOVED", "BALLOON_CHANGE", "TUNABLE", "BLOCK_JOB_2")

_loop_lock = threading.Lock()


class LibvirtLane(Enum):
    QUICK = auto()
    GUEST = auto()
    JOB = auto()
    STEER = auto()
    STATS = auto()


LANE_WIDTHS: Final = {
    LibvirtLane.QUICK: CALLS_MAX,
    LibvirtLane.GUEST: 6,
    LibvirtLane.JOB: 6,
    LibvirtLane.STEER: 4,
    LibvirtLane.STATS: 3,
}


class _Places:
    """The calls that run in one lane. Callers enter in the order of their arrival, unless their domain is busy."""

    def __init__(self, width: int, stalled_domains: Callable[[], Collection[str]]) -> None:
        self._width = width
        self._stalled_domains = stalled_domains
        self._changed = threading.Condition()
        self._running: list[str] = []  # the uuid of each call's domain; empty: none in particular
        self._waiting: dict[object, str] = {}

    def enter(self, uuid: str, deadline: float, cancelled: Cancelled) -> bool:
        """False: there was no room before the deadline."""
        ticket = object()
        with self._changed:
            self._waiting[ticket] = uuid
        try:
            while (seconds := deadline - time.monotonic()) > 0:
                with self._changed:
                    if self._changed.wait_for(lambda: self._next() is ticket, min(seconds, CANCEL_POLL_SECONDS)):
                        self._running.append(uuid)
                        return True
                raise_if_cancelled(cancelled)  # it may ask the API, so the lock is not held
            return False
        finally:
            with self._changed:
                del self._waiting[ticket]
                self._changed.notify_all()

    @property
    def is_full(self) -> bool:
        return len(self._running) >= self._width

    def leave(self, uuid: str) -> None:
        with self._changed:
            self._running.remove(uuid)
            self._changed.notify_all()

    def _next(self) -> object | None:
        stalled = self._stalled_domains() if self.is_full else ()
        stuck = [uuid for uuid in self._running if uuid in stalled]
        if len(self._running) >= self._width + min(len(stuck), SPARE_PLACES):
            return None
        barred = {*self._running, *stalled}
        return next((ticket for ticket, uuid in self._waiting.items() if not uuid or uuid not in barred), None)


def import_libvirt(distribution: Path = Path("/usr/lib/python3/dist-packages")) -> tuple[Any, Any]:
    """Import `libvirt` and `libvirt_qemu`. PyPI has no wheel of them, so fall back to the distribution's copy."""

    class LibvirtFinder:
        def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
            return PathFinder.find_spec(name, [str(distribution)]) if name.startswith("libvirt") else None

    finder = LibvirtFinder()
    sys.meta_path.append(finder)
    try:
        return import_module("libvirt"), import_module("libvirt_qemu")
    except ImportError as error:
        python = "{}.{}".format(*sys.version_info)
        raise refused(
            f"Python {python} has no libvirt module ({error}): install the distribution's package python3-libvirt if "
            f"its Python is {python}, else libvirt-python with pip, which needs a compiler, pkg-config and libvirt-dev"
        ) from error
    finally:
        sys.meta_path.remove(finder)


def destroy(libvirt: Any, domain: Any) -> None:
    """End the domain's process. libvirt calls it an error if that has ended since the caller's last look.

    libvirt also gives up after about 40 s, although the kernel can need minutes to release the memory.
    """
    began = time.monotonic()
    while True:
        try:
            domain.destroy()
            return
        except libvirt.libvirtError as error:
            code = error.get_error_code()
            if code in {libvirt.VIR_ERR_OPERATION_INVALID, libvirt.VIR_ERR_NO_DOMAIN}:
                return
            is_ending = code == libvirt.VIR_ERR_SYSTEM_ERROR and error.get_int1() == errno.EBUSY
            if not is_ending or time.monotonic() - began >= power_limits.DESTROY.seconds(domain.maxMemory() // 1024):
                raise


@cache
def _start_event_loop(libvirt: Any) -> None:
    """libvirt has one event loop per process. It must be registered before the first connection opens."""
    libvirt.virEventRegisterDefaultImpl()
    libvirt.registerErrorHandler(lambda *_: None, None)  # by default, errors are printed as well as raised

    def run() -> None:
        while True:
            libvirt.virEventRunDefaultImpl()

    threading.Thread(target=run, name="libvirt-events", daemon=True).start()


class LibvirtConnection:
    """Connects on first use. `host`, `find` and `definition` may block, so use them only inside `call`."""

    def __init__(self, uri: str, stalled_pools: Callable[[], Collection[str]] = tuple) -> None:
        self.libvirt, self.libvirt_qemu = import_libvirt()
        self.events: Counter[str] = Counter()  # by domain uuid
        self.power_events: Counter[str] = Counter()  # the resets and changes of state among `events`
        self.rebooted: set[str] = set()  # the uuids of the domains that were reset; a user may take them out again
        self.watchers: list[Callable[[], None]] = []
        self._uri = uri
        self._is_in_process = uri.startswith("test:")  # libvirt's test driver
        self._opening = threading.Lock()
        self._listening: Any = None  # the connection for events
        # Never closed while they are alive: libvirt destroys some domains with the connection that started them.
        self._idle: list[Any] = []
        self._lanes = {lane: _Places(width, self._stalled_domains) for lane, width in LANE_WIDTHS.items()}
        self._event = threading.Condition()
        self._definitions: dict[str, ParsedDomain] = {}
        self._stalled_pools = stalled_pools
        self._pools_of: dict[str, frozenset[str]] = {}  # by uuid, as last read; an event does not clear it
        self._host: Host | None = None
        with _loop_lock:
            _start_event_loop(self.libvirt)

    @property
    def alive(self) -> bool:
        listening = self._listening
        return listening is not None and bool(listening.isAlive())

    def call(
        self,
        action: Callable[[Any], T],
        seconds: float = CALL_SECONDS,
        *,
        lane: LibvirtLane = LibvirtLane.QUICK,
        uuid: str = "",
        cancelled: Cancelled = never,
    ) -> T:
        """Run `action` on a connection. Timeouts and libvirt's errors become HypervisorError.

        `uuid` names the domain that a slow call waits for. `cancelled` ends the wait for room in the lane.
        """
        places = self._lanes[lane]
        domain_key = "" if lane is LibvirtLane.QUICK else uuid  # a hanging guest must not keep its own delete waiting
        if not places.enter(domain_key, time.monotonic() + seconds, cancelled):
            problem = f"libvirt did not finish earlier calls within {seconds:g} s"
            # Slow guests can fill these lanes on a sound node. Only a hanging libvirtd fills the quick one.
            raise HypervisorError(Fault.TIMED_OUT, problem, by_request=lane is not LibvirtLane.QUICK)
        deadline = time.monotonic() + seconds

        def run() -> T:
            try:
                return self._run(action, deadline)
            finally:
                places.leave(domain_key)

        try:
            return in_thread("libvirt-call", run).result(seconds)
        except TimeoutError:
            raise HypervisorError(Fault.TIMED_OUT, f"libvirt did not answer within {seconds:g} s") from None

    def read_stats(self, read: Callable[[Any], T], seconds: float = CALL_SECONDS) -> T:
        """Like `call`, for bulk statistics that ask QEMU.

        NOWAIT skips only a domain that another call holds. So each QEMU that hangs blocks one such call for good.
        """
        if self._lanes[LibvirtLane.STATS].is_full:
            raise HypervisorError(Fault.TIMED_OUT, "earlier reads of the guests' statistics have not ended")
        return self.call(read, seconds, lane=LibvirtLane.STATS)

    def stats_without_stalled(self, connection: Any, groups: int, flags: int) -> list[tuple[Any, dict[str, Any]]]:
        """`getAllDomainStats` without the stalled domains. Use it inside `read_stats`."""
        if not self._stalled_pools():
            return list(connection.getAllDomainStats(groups, flags))
        self.definitions(connection)  # a new process does not know their pools yet
        stalled = self._stalled_domains()
        domains = [domain for domain in connection.listAllDomains() if domain.UUIDString() not in stalled]
        return list(connection.domainListGetStats(domains, groups, flags)) if domains else []

    def is_stalled(self, uuid: str) -> bool:
        """This asks neither libvirt nor the storage, so it knows only the domains that an earlier call has found."""
        return uuid in self._stalled_domains()

    def _stalled_domains(self) -> set[str]:
        stalled = self._stalled_pools()
        if not stalled:
            return set()
        return {uuid for uuid, pools in self._pools_of.copy().items() if not pools.isdisjoint(stalled)}

    def seconds_for(self, uuid: str, limit: power_limits.PowerLimit) -> int:
        """Return the limit for the memory of this domain."""
        memory_kb = None
        with suppress(HypervisorError):  # the call that gets the limit meets this error too
            memory_kb = self.on_domain(uuid, lambda domain: domain.maxMemory())
        return limit.seconds((memory_kb or 0) // 1024)

    def has_domain(self, uuid: str) -> bool:
        return self.on_domain(uuid, lambda _domain: True) is not None

    def on_domain(
        self,
        uuid: str,
        action: Callable[[Any], T],
        seconds: float = CALL_SECONDS,
        *,
        lane: LibvirtLane = LibvirtLane.QUICK,
        cancelled: Cancelled = never,
    ) -> T | None:
        """Like `call`, but run `action` on one of fleet's domains. None: there is no such domain."""

        def run(connection: Any) -> T | None:
            domain = self.find(connection, uuid)
            return None if domain is None else action(domain)

        return self.call(run, seconds, lane=lane, uuid=uuid, cancelled=cancelled)

    def find(self, connection: Any, uuid: str) -> Any | None:
        """Return the domain, or None. A foreign domain is refused."""
        self.host(connection)
        try:
            domain = connection.lookupByUUIDString(uuid)
            defined = self.definition(domain).domain
        except self.libvirt.libvirtError as error:
            if error.get_error_code() == self.libvirt.VIR_ERR_NO_DOMAIN:
                return None
            raise
        if not defined.owned:
            raise refused(f"domain {uuid} ({defined.name}) was not made by fleet")
        return domain

    def host(self, connection: Any) -> Host:
        host = self._host = self._host or read_host(connection)
        return host

    def definition(self, domain: Any) -> ParsedDomain:
        uuid = domain.UUIDString()
        definition = self._definitions.get(uuid)
        if definition is None:
            seen = (self.events[uuid], self.events[""])
            xml = domain.XMLDesc(0)
            definition = read_definition(xml)
            if not definition.domain.owned and domain.isActive():  # its memory may have been saved before its adoption
                definition = read_definition(xml, domain.XMLDesc(self.libvirt.VIR_DOMAIN_XML_INACTIVE))
            if definition.is_rescue:  # its disks and its firmware say nothing about the guest
                own = read_definition(domain.XMLDesc(self.libvirt.VIR_DOMAIN_XML_INACTIVE))
                guest = replace(own.domain, rescue=definition.domain.rescue)
                definition = replace(own, domain=guest, files=own.files | definition.files, is_rescue=True)
            self._pools_of[uuid] = frozenset(definition.domain.pools)
            with self._event:
                if (self.events[uuid], self.events[""]) == seen:
                    self._definitions[uuid] = definition
        return definition

    def definitions(self, connection: Any, flags: int = 0) -> list[ParsedDomain]:
        """Return those of all domains that `listAllDomains` finds with these flags."""
        found = []
        for domain in connection.listAllDomains(flags):
            try:
                found.append(self.definition(domain))
            except self.libvirt.libvirtError as error:
                if error.get_error_code() != self.libvirt.VIR_ERR_NO_DOMAIN:  # removed since the list was made
                    raise
        return found

    def qemu_flags(self, flags: int) -> int:
        """Drop flags that libvirt's test driver does not support."""
        return 0 if self._host is not None and self._host.domain_type == TEST else flags

    def changed(self, uuid: str = "") -> None:
        """Record an event of a domain. No uuid: events of any domain may have been missed."""
        with self._event:  # a reader must not store its older definition between the removal and the count
            if uuid:
                self._definitions.pop(uuid, None)
            else:
                self._definitions.clear()
                self._host = None
            self.events[uuid] += 1
            self._event.notify_all()
        for watcher in self.watchers:
            watcher()

    def wait_for_event(self, uuid: str, seen: int, seconds: float) -> None:
        with self._event:
            self._event.wait_for(lambda: self.events[uuid] != seen, seconds)

    def _run(self, action: Callable[[Any], T], deadline: float) -> T:
        lib = self.libvirt
        connection = None
        try:
            self._listen()
            connection = self._borrow()
            if time.monotonic() >= deadline:  # a late call could undo what its caller has decided since
                raise TimeoutError
            return action(connection)
        except lib.libvirtError as error:
            if connection is None or not connection.isAlive():
                raise HypervisorError(Fault.UNREACHABLE, f"the connection to libvirt was lost: {error}") from error
            if conflict := lock_conflict(str(error)):
                raise conflict from error
            faults = {lib.VIR_ERR_NO_DOMAIN: Fault.NO_SUCH_DOMAIN, lib.VIR_ERR_OPERATION_TIMEOUT: Fault.TIMED_OUT}
            raise HypervisorError(faults.get(error.get_error_code(), Fault.REFUSED), f"libvirt: {error}") from error
        finally:
            if connection is not None:
                self._idle.append(connection)

    def _borrow(self) -> Any:
        with suppress(IndexError):  # none is idle
            while True:
                connection = self._idle.pop()
                if connection.isAlive():
                    return connection
        return self.open()

    def _listen(self) -> None:
        with self._opening:
            if self.alive:
                return
            self._listening = None
            opened = self.open()
            if not self._is_in_process:
                opened.registerCloseCallback(lambda *_: self.changed(), None)
            for name in CHANGE_EVENTS:
                event = getattr(self.libvirt, f"VIR_DOMAIN_EVENT_ID_{name}")
                opened.domainEventRegisterAny(None, event, lambda _, one, *__: self.changed(one.UUIDString()), None)
            opened.domainEventRegisterAny(None, self.libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE, self._on_power_event, None)
            opened.domainEventRegisterAny(None, self.libvirt.VIR_DOMAIN_EVENT_ID_REBOOT, self._on_reboot, None)
            self._listening = opened
            self.changed()

    def _on_reboot(self, connection: Any, domain: Any, _opaque: None) -> None:
        self.rebooted.add(domain.UUIDString())
        self._on_power_event(connection, domain)

    def _on_power_event(self, _connection: Any, domain: Any, *_details: object) -> None:
        self.power_events[domain.UUIDString()] += 1
        self.changed(domain.UUIDString())

    def open(self) -> Any:
        """Open a further connection. It may block."""
        try:
            opened = self.libvirt.open(self._uri)
        except self.libvirt.libvirtError as error:
            raise HypervisorError(Fault.UNREACHABLE, f"libvirt cannot be reached at {self._uri}: {error}") from error
        if not self._is_in_process:
            opened.setKeepAlive(KEEP_ALIVE_SECONDS, KEEP_ALIVE_PROBES)
        return opened
