"""The *hold* on a migrated guest whose disks have no lock. Use these functions only inside a call to libvirt.

libvirt resumes the source if it gets no answer to a migration's last call, although the destination may have the guest.
So such a guest arrives paused, with a mark in its live definition.

| the source                        | the held guest                                                         |
|-----------------------------------|------------------------------------------------------------------------|
| reports that its domain has gone  | is resumed by `release`                                                |
| aborts the migration              | is removed by the clean-up, and has never written                      |
| dies without a report             | boots anew at its start: the source may have written to the disk since |
"""

from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.guest.clock import set_clock
from fleet.hypervisor.libvirt.xml.elements import add, find_or_add

_NAMESPACE: Final = "urn:fleet:arrival"
_MARK: Final = f"{{{_NAMESPACE}}}hold"


def with_hold(live_xml: str) -> str:
    domain = ET.fromstring(live_xml)  # noqa: S314 - libvirt wrote it
    add(find_or_add(domain, "metadata"), _MARK)
    return ET.tostring(domain, encoding="unicode")


def is_held(lib: Any, domain: Any) -> bool:
    return domain.state()[0] == lib.VIR_DOMAIN_PAUSED and _has_mark(domain)


def release(lib: Any, domain: Any) -> None:
    if not _has_mark(domain):
        return
    if domain.state()[0] == lib.VIR_DOMAIN_PAUSED:
        domain.resume()
    domain.setMetadata(lib.VIR_DOMAIN_METADATA_ELEMENT, None, None, _NAMESPACE, lib.VIR_DOMAIN_AFFECT_LIVE)
    set_clock(lib, domain)


def _has_mark(domain: Any) -> bool:
    return ET.fromstring(domain.XMLDesc(0)).find(f"metadata/{_MARK}") is not None  # noqa: S314 - libvirt wrote it
