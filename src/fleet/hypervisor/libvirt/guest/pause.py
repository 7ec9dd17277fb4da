"""Pausing a guest for a moment, so that several calls to libvirt find its disks in one state.

A mark in the live definition exists from before the pause until after it. It tells every process that the pause is
fleet's own, and it needs no storage. If the worker dies meanwhile, the first of these resumes the guest: the worker's
next start, the fork's next attempt or its delete, or any process that lists the domains once the mark has expired.
None of them ends the *held* pause of a disk move. Its guest is reported as paused once the mark has expired.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.telemetry import get_logger, logged_errors
from fleet.time_limit import in_thread

PAUSE_SECONDS_MAX: Final = 30.0
_NAMESPACE: Final = "urn:fleet:pause"

_log = get_logger(__name__)


@contextmanager
def paused(lib: Any, domain: Any, *, held: bool = False) -> Iterator[None]:
    """Use it inside a call to libvirt. A guest that was paused before stays so. The caller ends a held pause."""
    try:
        if domain.state()[0] in {lib.VIR_DOMAIN_RUNNING, lib.VIR_DOMAIN_CRASHED}:  # `end_panic` heeds the mark
            # All processes of a host share this clock, and the mark does not outlast a boot.
            until = time.monotonic() + PAUSE_SECONDS_MAX
            _write_mark(lib, domain, f'<pause until="{until}" held="{held}"/>')
            if domain.state()[0] == lib.VIR_DOMAIN_RUNNING:
                domain.suspend()
        yield
        if domain.state()[0] == lib.VIR_DOMAIN_RUNNING:
            raise HypervisorError(Fault.REFUSED, "the guest was resumed before all disks were copied", transient=True)
    finally:
        end_pause(lib, domain)


def end_pause(lib: Any, domain: Any, *, held: bool = False) -> None:
    """A pause that is not fleet's own stays. So does a held pause, unless `held` is given."""
    if expiry_of_pause(domain) is None or (_is_held(domain) and not held):
        return
    live = ET.fromstring(domain.XMLDesc(0))  # noqa: S314 - libvirt wrote it
    if live.find("devices/disk/mirror[@ready='pivot']") is not None:
        return  # the guest must not write to a volume that its stored definition does not name yet
    if is_suspended(lib, *domain.state()):
        domain.resume()
    _write_mark(lib, domain, None)


def end_all_pauses(link: LibvirtConnection) -> None:
    """For a worker's start. One guest's failure does not stop the others."""

    def marked(connection: Any) -> list[str]:
        uuids = []
        for domain in connection.listAllDomains(link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
            with suppress(link.libvirt.libvirtError):  # it has just ended
                if expiry_of_pause(domain) is not None:
                    uuids.append(domain.UUIDString())
        return uuids

    for uuid in link.call(marked):
        _try_to_end(link, uuid)


def was_own_pause(link: LibvirtConnection, domain: Any) -> bool:
    """Whether a guest that was just seen suspended counts as running. An overdue pause is ended in the background."""
    expiry = expiry_of_pause(domain)
    if expiry is None:  # it may have ended since
        return bool(domain.state()[0] == link.libvirt.VIR_DOMAIN_RUNNING)
    if time.monotonic() > expiry:
        if _is_held(domain):
            return False
        in_thread("resume", partial(_try_to_end, link, domain.UUIDString()))
    return True


def expiry_of_pause(domain: Any) -> float | None:
    """None: the domain has no mark."""
    mark = _read_mark(domain)
    return None if mark is None else float(mark.attrib["until"])


def is_suspended(lib: Any, state: int, reason: int) -> bool:
    """A libvirtd that dies during the call to suspend does not know the reason afterwards."""
    return state == lib.VIR_DOMAIN_PAUSED and reason in {lib.VIR_DOMAIN_PAUSED_USER, lib.VIR_DOMAIN_PAUSED_UNKNOWN}


def _try_to_end(link: LibvirtConnection, uuid: str) -> None:
    with logged_errors(_log, "guest.not_resumed", instance_id=uuid):
        link.on_domain(uuid, partial(end_pause, link.libvirt), lane=LibvirtLane.STEER)


def _is_held(domain: Any) -> bool:
    mark = _read_mark(domain)
    return mark is not None and mark.get("held") == "True"


def _read_mark(domain: Any) -> ET.Element | None:
    return ET.fromstring(domain.XMLDesc(0)).find(f"metadata/{{{_NAMESPACE}}}pause")  # noqa: S314 - libvirt wrote it


def _write_mark(lib: Any, domain: Any, element: str | None) -> None:
    domain.setMetadata(lib.VIR_DOMAIN_METADATA_ELEMENT, element, "fleet-pause", _NAMESPACE, lib.VIR_DOMAIN_AFFECT_LIVE)
