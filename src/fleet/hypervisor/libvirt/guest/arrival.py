"""The *hold* on a migrated guest whose disks have no lock. A function that takes a domain runs in a call to libvirt.

libvirt resumes the source if it gets no answer to a migration's last call, although the destination may have the guest.
So such a guest arrives paused, with a mark in its live definition.

| the source                                       | the held guest                                           |
|--------------------------------------------------|----------------------------------------------------------|
| reports through the API that its domain has gone | is resumed by `release`                                  |
| writes the *receipt* of this copy into the pool  | is resumed by `release_on_receipt`                       |
| aborts the migration                             | is removed by the clean-up, and has never written        |
| dies before it has done any of that              | boots anew: the source may have written to a disk since  |

`release` also resumes a guest that a full pool had paused. It has a mark too, because libvirt forgets that reason.
"""

import time
from functools import partial
from typing import Any, Final, NamedTuple
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.guest.clock import set_clock
from fleet.hypervisor.libvirt.xml.elements import find_or_add
from fleet.storage.guests import GuestStorage
from fleet.telemetry import get_logger, logged_errors

# The host whose failure stops the control plane may also stall Ceph for a while.
RECEIPT_TRIES: Final = 30
RECEIPT_RETRY_SECONDS: Final = 2.0

_NAMESPACE: Final = "urn:fleet:arrival"
_HOLD: Final = f"{{{_NAMESPACE}}}hold"
_RESUME: Final = f"{{{_NAMESPACE}}}resume"
_ANY_MARK: Final = f"{{{_NAMESPACE}}}*"

_log = get_logger(__name__)


class Receipt(NamedTuple):
    pool: str
    key: str  # new for each copy, so that it never releases the remains of a failed one


def with_hold(live_xml: str, receipt: Receipt) -> str:
    return _with_only(live_xml, ET.Element(_HOLD, pool=receipt.pool, key=receipt.key))


def with_resume(live_xml: str) -> str:
    """Mark a guest that a full pool had paused. Unlike a hold, this mark never makes the guest boot anew."""
    return _with_only(live_xml, ET.Element(_RESUME))


def without_mark(live_xml: str) -> str:
    return _with_only(live_xml) if _NAMESPACE in live_xml else live_xml


def is_held(lib: Any, domain: Any) -> bool:
    return domain.state()[0] == lib.VIR_DOMAIN_PAUSED and _find(domain, _HOLD) is not None


def release(lib: Any, domain: Any) -> None:
    """The worker and `sf-resources` may do this at the same time."""
    is_paused = domain.state()[0] == lib.VIR_DOMAIN_PAUSED  # read first: the mark goes before any later pause begins
    if _find(domain, _ANY_MARK) is None:
        return
    if is_paused:
        try:
            domain.resume()
        except lib.libvirtError:
            if domain.state()[0] != lib.VIR_DOMAIN_RUNNING:
                raise
    domain.setMetadata(lib.VIR_DOMAIN_METADATA_ELEMENT, None, None, _NAMESPACE, lib.VIR_DOMAIN_AFFECT_LIVE)
    set_clock(lib, domain)


def write_receipt(storage: GuestStorage, uuid: str, destination: str, receipt: Receipt) -> None:
    """Only for a copy that libvirt has confirmed. A domain can also go through a delete or an evacuation."""
    for _ in range(RECEIPT_TRIES):
        with logged_errors(_log, "departure.not_recorded", instance_id=uuid):
            storage.markers(uuid, receipt.pool).add_receipt(destination, receipt.key)
            return
        time.sleep(RECEIPT_RETRY_SECONDS)


def release_on_receipt(link: LibvirtConnection, storage: GuestStorage, uuid: str) -> None:
    awaited_by = partial(_awaited_receipt, link.libvirt)
    receipt = link.on_domain(uuid, awaited_by)

    def release_same_copy(domain: Any) -> None:
        if awaited_by(domain) == receipt:  # the pool may have taken long
            release(link.libvirt, domain)

    if receipt is not None and storage.markers(uuid, receipt.pool).has_receipt(receipt.key):
        link.on_domain(uuid, release_same_copy, lane=LibvirtLane.STEER)


def _awaited_receipt(lib: Any, domain: Any) -> Receipt | None:
    if domain.state()[0] != lib.VIR_DOMAIN_PAUSED or not domain.isPersistent():  # libvirt defines only a complete copy
        return None
    hold = _find(domain, _HOLD)
    return None if hold is None else Receipt(hold.attrib["pool"], hold.attrib["key"])


def _with_only(live_xml: str, *marks: ET.Element) -> str:
    domain = ET.fromstring(live_xml)  # noqa: S314 - libvirt wrote it
    metadata = find_or_add(domain, "metadata")
    for earlier in metadata.findall(_ANY_MARK):
        metadata.remove(earlier)
    metadata.extend(marks)
    return ET.tostring(domain, encoding="unicode")


def _find(domain: Any, mark: str) -> ET.Element | None:
    return ET.fromstring(domain.XMLDesc(0)).find(f"metadata/{mark}")  # noqa: S314 - libvirt wrote it
