"""A create and a live migration on an RBD pool, each beside the same work done with `rbd` and libvirt."""

import json
import statistics
import time
from dataclasses import replace
from typing import NamedTuple
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.guest_files import write_guest_files
from fleet.hypervisor.libvirt.host import read_host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import domain_xml
from fleet.hypervisor.libvirt.xml.elements import remove
from fleet.model.base.units import GIB, MIB
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.networks.network import parse_networks
from fleet.storage.home import GuestHome
from fleet.storage.rbd import commands
from fleet.storage.rbd.images import RbdImages
from fleet.trial.embedded_ceph.cluster import NODE_USER
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.benchmarks.figures import Figure
from tests.benchmarks.guests import BOOT_SECTOR
from tests.benchmarks.snapshots import seconds_of
from tests.hypervisor.libvirt_driver import load_binding
from tests.libvirt_node import NETWORKS, WORK_SECONDS_MAX, LibvirtNode, joined_node, libvirt_node
from tests.servers import MariaDBServer, wait_until
from tests.support.scale.production_site import MARIADB_OPTIONS
from tests.support.storage.ceph import Ceph, fetch_ceph_packages, running_ceph

SETTINGS = {"NODE_STORAGE_POOLS": "vms=rbd:vms@ceph"}
SIZE = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}
REQUEST = {"name": "bench", "image": "large", "pool": "vms", **SIZE}
DATA_MB = 64  # in the image of 1 GiB; a clone copies none of it, and this Ceph keeps it in memory
GUESTS_PER_ROUND = 3
BOOT_SECONDS = 1
CREATE_RATIO_MAX = 1.5
MIGRATION_RATIO_MAX = 1.5  # no disk is copied, so the steps around the call weigh more than in `migration`


class _Seconds(NamedTuple):
    create: float
    migration: float


def create_and_migration(rounds: int) -> list[Figure]:
    try:
        packages = fetch_ceph_packages()
    except CannotRunHosts as reason:
        print(f"  guests on Ceph are not measured: {reason}")
        return []
    direct = []
    fleet = []
    with (
        running_ceph(packages) as ceph,
        MariaDBServer(options=MARIADB_OPTIONS) as server,
        libvirt_node(
            packages, database_url=server.url(server.create_database()), settings=SETTINGS, ceph=ceph
        ) as source,
        joined_node(source.plane, packages, source.host.state.with_name("host-b"), SETTINGS, ceph=ceph) as destination,
    ):
        source.caller.request("PUT", "/admin/config/SCHEDULER_TARGET_LOAD", {"value": 0})
        _register_image(ceph, source)
        _through_fleet(source)  # this brings the image into the pool
        for _ in range(rounds * GUESTS_PER_ROUND):
            direct.append(_direct(ceph, source, destination))
            fleet.append(_through_fleet(source))

    def median_of(name: str, seconds: list[float]) -> Figure:
        return Figure(name=name, value=statistics.median(seconds), unit="s", rounds=seconds)

    create_floor = median_of("floor: rbd clone, define and start", [times.create for times in direct])
    create = median_of("guest on RBD, from the request until it runs", [times.create for times in fleet])
    ratio = create.value / create_floor.value
    migration_floor = median_of("floor: direct live migration on RBD", [times.migration for times in direct])
    migration = median_of("live migration on RBD", [times.migration for times in fleet])
    return [
        create_floor,
        create,
        Figure(name="guest on RBD: as long as its floor", value=ratio, unit="times", at_most=CREATE_RATIO_MAX),
        migration_floor,
        migration,
        Figure(
            name="live migration on RBD: as long as its floor",
            value=migration.value / migration_floor.value,
            unit="times",
            at_most=MIGRATION_RATIO_MAX,
        ),
    ]


def _register_image(ceph: Ceph, node: LibvirtNode) -> None:
    raw = node.host.state / "large.raw"
    image = raw.with_suffix(".qcow2")
    with raw.open("wb") as file:
        file.write(BOOT_SECTOR.ljust(DATA_MB * MIB, b"\7"))
        file.truncate(GIB)
    ceph.run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", str(raw), str(image))
    node.caller.request("POST", "/images", {"name": "large", "path": str(image)})


def _through_fleet(node: LibvirtNode) -> _Seconds:
    create = seconds_of(node, "/instances", REQUEST)
    time.sleep(BOOT_SECONDS)
    migration = seconds_of(node, "/instances/bench/migrate", {})
    node.finish(node.caller.request("DELETE", "/instances/bench"))
    homes = node.host.state.parent
    wait_until(lambda: not list(homes.glob("*/instances/*/seed.iso")), seconds=WORK_SECONDS_MAX, what="the clean-up")
    return _Seconds(create, migration)


def _direct(ceph: Ceph, source: LibvirtNode, destination: LibvirtNode) -> _Seconds:
    """The guest has fleet's definition without the metadata, so the workers leave it alone."""
    libvirt = load_binding(ceph.packages)
    connection = libvirt.open(source.host.uri)
    client = commands.Ceph(config_file=str(ceph.config_file), user=NODE_USER, key_file=str(ceph.key_file))
    volume = RbdImages(client, "vms", "directly").volume("disk")
    [base] = [row for row in json.loads(ceph.run("rbd", "ls", "--long", "--format=json", "vms")) if "snapshot" in row]
    spec = DomainSpec(uuid=str(uuid4()), name="direct", **SIZE)
    here, there = (node.host.state / "direct" for node in (source, destination))
    write_guest_files(GuestHome(there), {}, spec, CachedFiles())
    files = replace(write_guest_files(GuestHome(here), {}, spec, CachedFiles()), disks=(DefinedDisk(volume=volume),))
    definition = ET.fromstring(domain_xml(spec, read_host(connection), files, parse_networks(NETWORKS)))
    remove(definition, "metadata")

    started = time.monotonic()
    ceph.run("rbd", "clone", "--rbd-default-clone-format=2", f"vms/{base['image']}@{base['snapshot']}", volume.location)
    domain = connection.defineXML(ET.tostring(definition, encoding="unicode"))
    domain.create()
    create = time.monotonic() - started

    time.sleep(BOOT_SECONDS)
    moved_xml = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_MIGRATABLE).replace(str(here), str(there))
    parameters = {
        libvirt.VIR_MIGRATE_PARAM_DEST_XML: moved_xml,
        libvirt.VIR_MIGRATE_PARAM_PERSIST_XML: moved_xml,
        libvirt.VIR_MIGRATE_PARAM_URI: f"unix://{there}/memory",
    }
    flags = 0
    for name in ("LIVE", "PEER2PEER", "PERSIST_DEST", "UNDEFINE_SOURCE", "AUTO_CONVERGE"):
        flags |= getattr(libvirt, f"VIR_MIGRATE_{name}")
    started = time.monotonic()
    domain.migrateToURI3(destination.host.uri, parameters, flags)
    migration = time.monotonic() - started

    destination.host.run(["virsh", f"destroy {spec.uuid}; undefine {spec.uuid}"])
    ceph.run("rbd", "rm", volume.location)
    return _Seconds(create, migration)
