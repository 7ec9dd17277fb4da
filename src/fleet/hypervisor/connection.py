"""A libvirt connection with deadlines, reconnects, and a cache of definitions that events invalidate.

A libvirt call blocks for as long as libvirtd or a guest hangs. So each call runs in its own thread, which is abandoned
at the deadline.
"""

import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import Any, Final, TypeVar

from fleet.hypervisor.contract import Fault, HypervisorError, refused
from fleet.hypervisor.domain_xml import ParsedDomain, read_definition
from fleet.hypervisor.host import TEST, Host, read_host

T = TypeVar("T")

CALL_SECONDS: Final = 15.0
CALLS_MAX: Final = 64
# Calls to a dead peer end only when the keep-alive closes the connection.
KEEP_ALIVE_SECONDS: Final = 5
KEEP_ALIVE_PROBES: Final = 3

_loop_lock = threading.Lock()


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


def in_thread(name: str, action: Callable[[], T]) -> Future[T]:
    """Run `action` in a daemon thread. A hanging thread of an executor would block the exit of the process."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(action())
        except BaseException as error:  # noqa: BLE001 - the future raises it again
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future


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

    def __init__(self, uri: str) -> None:
        self.libvirt, self.libvirt_qemu = import_libvirt()
        self.events: Counter[str] = Counter()  # by domain uuid
        self.watchers: list[Callable[[], None]] = []
        self._uri = uri
        self._opening = threading.Lock()
        self._opened: Any = None
        self._calls = threading.BoundedSemaphore(CALLS_MAX)
        self._event = threading.Condition()
        self._definitions: dict[str, ParsedDomain] = {}
        self._host: Host | None = None
        with _loop_lock:
            _start_event_loop(self.libvirt)

    @property
    def alive(self) -> bool:
        opened = self._opened
        return opened is not None and bool(opened.isAlive())

    def call(self, action: Callable[[Any], T], seconds: float = CALL_SECONDS) -> T:
        """Run `action` on the open connection. Timeouts and libvirt's errors become HypervisorError."""
        if not self._calls.acquire(blocking=False):
            raise HypervisorError(Fault.TIMED_OUT, f"libvirt does not answer: {CALLS_MAX} calls wait for {self._uri}")
        lib, deadline = self.libvirt, time.monotonic() + seconds

        def run() -> T:
            try:
                connection = self._open()
                if time.monotonic() >= deadline:  # a late call could undo what its caller has decided since
                    raise TimeoutError
                return action(connection)
            finally:
                self._calls.release()

        try:
            return in_thread("libvirt-call", run).result(seconds)
        except TimeoutError:
            raise HypervisorError(Fault.TIMED_OUT, f"libvirt did not answer within {seconds:g} s") from None
        except lib.libvirtError as error:
            if not self.alive:
                raise HypervisorError(Fault.UNREACHABLE, f"the connection to libvirt was lost: {error}") from error
            faults = {lib.VIR_ERR_NO_DOMAIN: Fault.NO_SUCH_DOMAIN, lib.VIR_ERR_OPERATION_TIMEOUT: Fault.TIMED_OUT}
            raise HypervisorError(faults.get(error.get_error_code(), Fault.REFUSED), f"libvirt: {error}") from error

    def on_domain(self, uuid: str, action: Callable[[Any], T], seconds: float = CALL_SECONDS) -> T | None:
        """Like `call`, but run `action` on one of fleet's domains. None: there is no such domain."""

        def run(connection: Any) -> T | None:
            domain = self.find(connection, uuid)
            return None if domain is None else action(domain)

        return self.call(run, seconds)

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
            seen = self.events[uuid]
            definition = read_definition(domain.XMLDesc(0))
            if self.events[uuid] == seen:
                self._definitions[uuid] = definition
        return definition

    def qemu_flags(self, flags: int) -> int:
        """Drop flags that libvirt's test driver does not support."""
        return 0 if self._host is not None and self._host.domain_type == TEST else flags

    def changed(self, uuid: str = "") -> None:
        """Record an event of a domain. No uuid: events of any domain may have been missed."""
        if uuid:
            self._definitions.pop(uuid, None)
        else:
            self._definitions.clear()
            self._host = None
        with self._event:
            self.events[uuid] += 1
            self._event.notify_all()
        for watcher in self.watchers:
            watcher()

    def wait_for_event(self, uuid: str, seen: int, seconds: float) -> None:
        with self._event:
            self._event.wait_for(lambda: self.events[uuid] != seen, seconds)

    def _open(self) -> Any:
        with self._opening:
            if self.alive:
                return self._opened
            self._opened = None
            try:
                opened = self.libvirt.open(self._uri)
            except self.libvirt.libvirtError as error:
                detail = f"libvirt cannot be reached at {self._uri}: {error}"
                raise HypervisorError(Fault.UNREACHABLE, detail) from error
            if not self._uri.startswith("test:"):  # the test driver runs in this process
                opened.setKeepAlive(KEEP_ALIVE_SECONDS, KEEP_ALIVE_PROBES)
                opened.registerCloseCallback(lambda *_: self.changed(), None)
            for name in ("LIFECYCLE", "REBOOT", "METADATA_CHANGE", "DEVICE_ADDED", "DEVICE_REMOVED", "BALLOON_CHANGE"):
                event = getattr(self.libvirt, f"VIR_DOMAIN_EVENT_ID_{name}")
                opened.domainEventRegisterAny(None, event, lambda _, one, *__: self.changed(one.UUIDString()), None)
            self._opened = opened
            self.changed()
            return opened
