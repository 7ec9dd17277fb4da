"""libvirt's block copies. These functions block, so use them only inside `LibvirtConnection.call`."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import newer_flag
from fleet.hypervisor.libvirt.xml.disks import location_in
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.operations.progress import ProgressReport

CAUGHT_UP: Final = ProgressReport("copying the disk", 100)


class Mirror(NamedTuple):
    target: str
    is_ready: bool


def begin_mirror(
    lib: Any, domain: Any, target: str, copy: ET.Element, *, shares_base: bool, is_formatted: bool
) -> None:
    flags = lib.VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB
    # Without this flag, a mirror may never catch up with a busy guest.
    flags |= newer_flag(lib, domain.connect(), "VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES")
    if shares_base:
        flags |= lib.VIR_DOMAIN_BLOCK_COPY_SHALLOW
    if is_formatted:
        flags |= lib.VIR_DOMAIN_BLOCK_COPY_REUSE_EXT
    domain.blockCopy(target, ET.tostring(copy, encoding="unicode"), None, flags)


def mirrors_of(domain: Any) -> dict[str, Mirror]:
    """Return them by the location of the copy."""
    found = {}
    for disk in ET.fromstring(domain.XMLDesc(0)).iterfind("devices/disk[mirror]"):  # noqa: S314 - libvirt wrote it
        [mirror] = disk.findall("mirror")
        [target] = disk.findall("target")
        found[location_in(mirror)] = Mirror(target.attrib["dev"], mirror.get("ready") == "yes")
    return found


def mirror_progress(jobs: Sequence[Mapping[str, int]]) -> ProgressReport:
    """Add up the `blockJobInfo` of mirrors that have not all caught up."""
    copied_bytes = sum(job.get("cur", 0) for job in jobs)
    total_bytes = sum(job.get("end", 0) for job in jobs)
    # While QEMU still looks for the allocated blocks, libvirt reports a total of 0 or 1.
    is_measured = all(job.get("cur") or job.get("end", 0) > 1 for job in jobs)
    remainder = (total_bytes - copied_bytes,) if is_measured else ()
    return ProgressReport(CAUGHT_UP.activity, copied_bytes * 99 // max(1, total_bytes), remainder)


def ended_early(cause: str) -> HypervisorError:
    return HypervisorError(Fault.REFUSED, f"the copy of the disk ended early: {cause}", transient=True)
