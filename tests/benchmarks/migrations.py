"""A live migration with three local disks, from its request to its end, beside the same call made to libvirt."""

import shutil
import statistics
import time
from pathlib import Path
from typing import Any
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.guest_files import write_guest_files
from fleet.hypervisor.libvirt.host import newer_flag, read_host
from fleet.hypervisor.libvirt.xml.domain import domain_xml
from fleet.hypervisor.libvirt.xml.elements import remove
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.networks.network import parse_networks
from fleet.storage.directory.disk_files import all_disk_files
from fleet.storage.home import GuestHome
from fleet.storage.pools import volumes_in
from tests.benchmarks.figures import Figure
from tests.benchmarks.guests import IMAGE, host_packages
from tests.benchmarks.snapshots import MIB, seconds_of
from tests.hypervisor.libvirt_driver import load_binding
from tests.libvirt_node import NETWORKS, WORK_SECONDS_MAX, LibvirtNode, joined_node
from tests.servers import wait_until

DATA_MB = 1024  # on each disk
QUICK_DATA_MB = 64
RATIO_MAX = 1.2
ROUNDS_MAX = 3
SIZE = {"cpus": 1, "memory_mb": 64, "disk_gb": 2}
DATA_DISKS = (Disk("data", 2), Disk("logs", 2))


def three_local_disks(source: LibvirtNode, data_mb: int, rounds: int) -> list[Figure]:
    packages = host_packages()
    assert packages is not None
    libvirt = load_binding(packages)
    floors = []
    moves = []
    with joined_node(source.plane, packages, source.host.state.with_name("host-b"), {}) as destination:
        for _ in range(min(rounds, ROUNDS_MAX)):
            floors.append(_direct(libvirt, source, destination, data_mb))
            moves.append(_through_fleet(source, destination, data_mb))
    floor = statistics.median(floors)
    move = statistics.median(moves)
    name = f"live migration with three local disks of {data_mb} MiB"
    bar = RATIO_MAX if data_mb == DATA_MB else None
    return [
        Figure(name=f"floor: direct {name}", value=floor, unit="s", rounds=floors),
        Figure(name=name, value=move, unit="s", rounds=moves),
        Figure(name=f"{name}: as long as its floor", value=move / floor, unit="times", at_most=bar),
    ]


def _through_fleet(source: LibvirtNode, destination: LibvirtNode, data_mb: int) -> float:
    data_disks = [{"name": disk.name, "size_gb": disk.size_gb} for disk in DATA_DISKS]
    other_node = f"/nodes/{destination.host.state.name}"
    source.caller.request("POST", f"{other_node}/cordon")
    made = source.caller.request("POST", "/instances", {"name": "db", "image": IMAGE, **SIZE, "data_disks": data_disks})
    source.finish(made)
    source.caller.request("POST", f"{other_node}/uncordon")
    here, there = (node.host.state / "instances" / made["uuid"] for node in (source, destination))
    seconds_of(source, "/instances/db/stop", {"force": True})
    _fill(source, here, data_mb)
    seconds_of(source, "/instances/db/start", None)

    seconds = seconds_of(source, "/instances/db/migrate", {})

    _require_copies(there, data_mb)
    wait_until(lambda: not here.exists(), seconds=WORK_SECONDS_MAX, what="the removal of the old disks")
    source.finish(source.caller.request("DELETE", "/instances/db"))
    return seconds


def _direct(libvirt: Any, source: LibvirtNode, destination: LibvirtNode, data_mb: int) -> float:
    """The guest has fleet's definition without the metadata, so the workers leave it alone."""
    spec = DomainSpec(uuid=str(uuid4()), name="direct", data_disks=DATA_DISKS, **SIZE)
    image = CachedFiles(disk=source.host.state / "boot-sector.raw")
    here, there = (node.host.state / "direct" for node in (source, destination))
    files = write_guest_files(GuestHome(here), {DEFAULT_POOL: volumes_in(here)}, spec, image)
    write_guest_files(GuestHome(there), {DEFAULT_POOL: volumes_in(there)}, spec, image)
    _fill(source, here, data_mb)
    connection = libvirt.open(source.host.uri)
    definition = ET.fromstring(domain_xml(spec, read_host(connection), files, parse_networks(NETWORKS)))
    remove(definition, "metadata")
    domain = connection.defineXML(ET.tostring(definition, encoding="unicode"))
    domain.create()
    moved_xml = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_MIGRATABLE).replace(str(here), str(there))
    parameters = {
        libvirt.VIR_MIGRATE_PARAM_DEST_XML: moved_xml,
        libvirt.VIR_MIGRATE_PARAM_PERSIST_XML: moved_xml,
        libvirt.VIR_MIGRATE_PARAM_URI: f"unix://{there}/memory",
        libvirt.VIR_MIGRATE_PARAM_DISKS_URI: f"unix://{there}/disks",
    }
    flags = newer_flag(libvirt, connection, "VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES")
    for name in ("LIVE", "PEER2PEER", "PERSIST_DEST", "UNDEFINE_SOURCE", "AUTO_CONVERGE", "NON_SHARED_INC"):
        flags |= getattr(libvirt, f"VIR_MIGRATE_{name}")

    started = time.monotonic()
    domain.migrateToURI3(destination.host.uri, parameters, flags)
    seconds = time.monotonic() - started

    _require_copies(there, data_mb)
    destination.host.run(["virsh", f"destroy {spec.uuid}; undefine {spec.uuid}"])
    for folder in (here, there):
        shutil.rmtree(folder)
    return seconds


def _fill(node: LibvirtNode, folder: Path, data_mb: int) -> None:
    """The data begins behind the boot sector."""
    writes = [f"--cmd=write -P 7 {1 + offset_mb}M 16M" for offset_mb in range(0, data_mb, 16)]
    for disk in all_disk_files(folder):
        node.host.run(["qemu-io", "-f", "qcow2", *writes, disk], timeout=WORK_SECONDS_MAX)


def _require_copies(folder: Path, data_mb: int) -> None:
    assert [disk.stat().st_blocks * 512 >= data_mb * MIB for disk in all_disk_files(folder)] == [True] * 3
