"""Giving a domain its process. QEMU can need many minutes before the guest runs, and libvirt sets it no limit."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from typing import Any, Final, TypeVar

from fleet.hypervisor.libvirt.connection import CANCEL_POLL_SECONDS, LibvirtConnection, LibvirtLane, destroy
from fleet.hypervisor.libvirt.host import has_room_for_native_io
from fleet.hypervisor.libvirt.xml.tuning import tuned_xml
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.operations.progress import Progress, ProgressReport
from fleet.model.power import power_limits
from fleet.time_limit import in_thread

T = TypeVar("T")

POLL_SECONDS: Final = 10.0
ABORT_SECONDS: Final = 120.0
FIRST_CALL_SECONDS: Final = 90.0  # a new libvirtd probes QEMU first


def is_starting(lib: Any, domain: Any) -> bool:
    return tuple(domain.state()) == (lib.VIR_DOMAIN_PAUSED, lib.VIR_DOMAIN_PAUSED_STARTING_UP)


def boot(
    link: LibvirtConnection, domain: Any, rewrite: Callable[[str], str] | None = None, *, paused: bool = False
) -> None:
    """Start a defined domain without saved memory. Use it inside `follow`. `rewrite` applies to this start only."""
    lib = link.libvirt
    connection = domain.connect()
    stored_xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_SECURE)
    live_xml = tuned_xml(stored_xml, link.host(connection), native_io=has_room_for_native_io())
    if rewrite is not None:
        live_xml = rewrite(live_xml or stored_xml)
    flags = lib.VIR_DOMAIN_START_PAUSED if paused else 0
    if live_xml is None:
        domain.createWithFlags(flags)
        return
    started = connection.createXML(live_xml, flags)
    if not started.isPersistent():
        destroy(lib, started)
        raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"domain {domain.UUIDString()} was deleted during its start")


def follow(link: LibvirtConnection, uuid: str, start: Callable[[Any], T], seconds: float, progress: Progress) -> T:
    """Run `start` on a connection. After `seconds`, or if `progress` raises, a QEMU that still starts is ended."""
    given_up = threading.Event()
    deadline = float("inf")  # the wait for room in the lane does not count

    def run(connection: Any) -> T:
        nonlocal deadline
        deadline = time.monotonic() + seconds
        return start(connection)

    def end_start(domain: Any) -> None:
        if is_starting(link.libvirt, domain):
            destroy(link.libvirt, domain)

    call = in_thread(
        "start",
        lambda: link.call(run, seconds + ABORT_SECONDS, lane=LibvirtLane.GUEST, uuid=uuid, cancelled=given_up.is_set),
    )
    abort = None
    while not wait([call], POLL_SECONDS).done:
        try:
            progress(ProgressReport("waiting for QEMU to start the guest"))
        except HypervisorError as error:
            abort = error
        if abort is None and time.monotonic() > deadline:
            problem = f"QEMU did not start the guest within {seconds:g} s"
            abort = HypervisorError(Fault.TIMED_OUT, problem, transient=False)
        if abort is not None:
            given_up.set()
            with suppress(HypervisorError):  # the next round tries again
                link.on_domain(uuid, end_start, ABORT_SECONDS)
    try:
        return call.result()
    except HypervisorError as error:
        if abort is None or error.transient:  # after a transient error, the process may still exist
            raise
        raise abort from error


def await_earlier(link: LibvirtConnection, uuid: str, progress: Progress) -> None:
    """libvirt goes on with the start of a worker that has died. If that fails, the caller starts anew."""

    def await_guest(connection: Any) -> None:
        while (domain := link.find(connection, uuid)) is not None and is_starting(link.libvirt, domain):
            time.sleep(CANCEL_POLL_SECONDS)
        if domain is None or not domain.isActive():
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, "QEMU ended before the guest ran")

    def limit_of(domain: Any) -> power_limits.PowerLimit | None:
        if not is_starting(link.libvirt, domain):
            return None
        return power_limits.WAKE if domain.hasManagedSaveImage() else power_limits.START

    limit = link.on_domain(uuid, limit_of, FIRST_CALL_SECONDS)
    if limit is None:
        return
    try:
        follow(link, uuid, await_guest, link.seconds_for(uuid, limit), progress)
    except HypervisorError as error:
        if error.fault is not Fault.NO_SUCH_DOMAIN:
            raise
