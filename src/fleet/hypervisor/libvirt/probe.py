"""Finds out who is to blame when QEMU does not start a guest.

libvirt gives the same error code for too little memory, a damaged image and a broken bridge. So the node starts a
plain guest, paused, with the same networks and hardware. If that works, the cause is the request's size or image.
"""

import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.firmware import prepare_uefi
from fleet.hypervisor.libvirt.boot.guest_files import write_guest_files
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.domain import domain_xml
from fleet.hypervisor.libvirt.xml.hardware import SharedCpus
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.networks.interfaces import Interface
from fleet.model.networks.network import NodeNetwork
from fleet.storage.home import GuestHome
from fleet.storage.pools import volumes_in

PROBE_PREFIX: Final = "fleet-probe-"  # such domains are not listed
MEMORY_MB: Final = 64
START_SECONDS: Final = 90.0


def starts_plain_guest(
    link: LibvirtConnection,
    host: Host,
    failed: DomainSpec,
    networks: Sequence[NodeNetwork],
    home: GuestHome,
    descriptors: Sequence[Path],
    *,
    shared: SharedCpus,
) -> bool:
    """The probe's files are in the failed guest's home, so a delete removes what a crash leaves."""
    plain = replace(
        failed,
        uuid=str(uuid4()),
        name="probe",
        cpus=1,
        memory_mb=max(MEMORY_MB, failed.hardware.page_size_mb),
        disk_gb=1,
        data_disks=(),
        boot=None,
        own_disk=False,
        had_tpm=False,
        interfaces=tuple(
            Interface(mac=one.mac, filtered=one.filtered, basic_filter=one.basic_filter) for one in failed.interfaces
        ),
        ssh_keys=(),
        user_data="",
        request={},
    )
    folder = home.folder / "probe"
    flags = link.qemu_flags(link.libvirt.VIR_DOMAIN_START_PAUSED | link.libvirt.VIR_DOMAIN_START_AUTODESTROY)

    def start_and_destroy(connection: Any) -> None:
        connection.createXML(ET.tostring(domain, encoding="unicode"), flags).destroy()

    try:
        files = write_guest_files(
            GuestHome(folder), dict.fromkeys(plain.pools, volumes_in(folder)), plain, CachedFiles()
        )
        files = replace(files, uefi=prepare_uefi(folder, plain, host, descriptors))
        domain = ET.fromstring(domain_xml(plain, host, files, networks, shared))  # noqa: S314 - fleet wrote it
        domain[:] = [part for part in domain if part.tag not in {"name", "metadata"}]
        ET.SubElement(domain, "name").text = PROBE_PREFIX + plain.uuid
        link.call(start_and_destroy, START_SECONDS, lane=LibvirtLane.GUEST)
    except HypervisorError as error:
        return error.by_request  # other guests left no room for the probe, which proves no fault
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return True
