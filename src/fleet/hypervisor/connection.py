"""A connection to libvirt on which a call that hangs costs its caller a bounded time.

libvirt's calls can block for as long as libvirtd or one guest does. Each runs in a thread of its own, which is left
behind at the deadline. libvirtd may restart: the next call connects again and registers for events again.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, TypeVar

from fleet.hypervisor.binding import import_libvirt
from fleet.hypervisor.contract import Fault, HypervisorError

T = TypeVar("T")

CALL_SECONDS: Final = 15.0
CALLS_MAX: Final = 64
# A peer that is silent for 15 s is given up: only then do calls end that wait for it.
KEEP_ALIVE_SECONDS: Final = 5
KEEP_ALIVE_PROBES: Final = 3


class Connection:
    """The connection to one URI, opened when it is first needed. `changed` is called in libvirt's own thread."""

    def __init__(self, uri: str, changed: Callable[[str], None]) -> None:
        """Without the Python module of libvirt, raise HypervisorError.

        `changed` gets the uuid of each domain that was changed or restarted; empty: any may have changed unseen.
        """
        self.libvirt, self.libvirt_qemu = import_libvirt()
        self._uri = uri
        self._changed = changed
        self._opening = threading.Lock()
        self._opened: Any = None
        self._calls = threading.BoundedSemaphore(CALLS_MAX)
        _run_event_loop(self.libvirt)

    @property
    def alive(self) -> bool:
        """Whether the connection stands, so that no event can have been missed."""
        opened = self._opened
        return opened is not None and bool(opened.isAlive())

    def call(self, act: Callable[[Any], T], seconds: float = CALL_SECONDS) -> T:
        """Return what `act` makes of the connection.

        Raises:
            HypervisorError: libvirt did not answer in time, cannot be reached, or refused.
        """
        if not self._calls.acquire(blocking=False):
            raise HypervisorError(Fault.TIMED_OUT, f"libvirt does not answer: {CALLS_MAX} calls wait for {self._uri}")
        answer: Future[T] = Future()
        deadline = time.monotonic() + seconds

        def run() -> None:
            try:
                connection = self._open()
                # After its deadline a call has no caller any more, and it could undo what was decided since.
                if time.monotonic() < deadline:
                    answer.set_result(act(connection))
            except BaseException as error:  # noqa: BLE001 - raised again below, in the thread that waits
                answer.set_exception(error)
            finally:
                self._calls.release()

        threading.Thread(target=run, name="libvirt-call", daemon=True).start()
        try:
            return answer.result(seconds)
        except TimeoutError:
            raise HypervisorError(Fault.TIMED_OUT, f"libvirt did not answer within {seconds:g} s") from None
        except self.libvirt.libvirtError as error:
            raise self._described(error) from error

    def _open(self) -> Any:
        with self._opening:
            if self.alive:
                return self._opened
            self._opened = None
            try:
                opened = self.libvirt.open(self._uri)
            except self.libvirt.libvirtError as error:
                raise HypervisorError(
                    Fault.UNREACHABLE, f"libvirt cannot be reached at {self._uri}: {error}"
                ) from error
            if not self._uri.startswith("test:"):  # the test driver runs in this process
                opened.setKeepAlive(KEEP_ALIVE_SECONDS, KEEP_ALIVE_PROBES)
                opened.registerCloseCallback(lambda *_: self._changed(""), None)
            for event in (
                self.libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE,
                self.libvirt.VIR_DOMAIN_EVENT_ID_REBOOT,
                self.libvirt.VIR_DOMAIN_EVENT_ID_METADATA_CHANGE,
            ):
                opened.domainEventRegisterAny(
                    None, event, lambda _, domain, *__: self._changed(domain.UUIDString()), None
                )
            self._opened = opened
            self._changed("")
            return opened

    def _described(self, error: Any) -> HypervisorError:
        lib = self.libvirt
        text = str(error)
        if not self.alive:
            return HypervisorError(Fault.UNREACHABLE, f"the connection to libvirt was lost: {text}")
        fault = {
            lib.VIR_ERR_NO_DOMAIN: Fault.NO_SUCH_DOMAIN,
            lib.VIR_ERR_OPERATION_TIMEOUT: Fault.TIMED_OUT,
        }.get(error.get_error_code(), Fault.REFUSED)
        return HypervisorError(fault, f"libvirt: {text}")


_loop_lock = threading.Lock()
_loop_runs = False


def _run_event_loop(libvirt: Any) -> None:
    """Run libvirt's event loop for this process. It must be there before the first connection is opened."""
    global _loop_runs  # noqa: PLW0603 - libvirt has one loop for each process
    with _loop_lock:
        if _loop_runs:
            return
        libvirt.virEventRegisterDefaultImpl()
        libvirt.registerErrorHandler(lambda *_: None, None)  # errors are raised; it would also print them

        def run() -> None:
            while True:
                libvirt.virEventRunDefaultImpl()

        threading.Thread(target=run, name="libvirt-events", daemon=True).start()
        _loop_runs = True
