"""Guests made by direct libvirt calls: what fleet's creates are compared with. Runs inside an embedded host.

    direct_guests.py FOLDER IMAGE COUNT one|all

Prints the seconds that `define` plus `start` took, for each guest one after the other, or for all at once.
"""

from __future__ import annotations

import json
import shutil
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.host import Host, read_host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml
from fleet.model.base.units import GIB
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.networks.network import parse_networks
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from fleet.storage.volume import Volume
from tests.libvirt_node import NETWORKS

MEMORY_MB = 16
CALLS_AT_ONCE = 5  # libvirtd's limit per connection


def definition(folder: Path, image: Path, host: Host) -> str:
    """Write the files of a guest, and return the definition that fleet would give it."""
    spec = DomainSpec(uuid=str(uuid.uuid4()), name="direct", cpus=1, memory_mb=MEMORY_MB, disk_gb=1)
    own = folder / spec.uuid
    own.mkdir()
    write_empty_qcow2(own / "disk.qcow2", GIB, image)
    content = seed(uuid=spec.uuid, name=spec.name, ssh_keys=(), user_data="", mac_addresses=())
    (own / "seed.iso").write_bytes(content)
    files = GuestFiles(
        disks=(DefinedDisk(volume=Volume.of_file(own / "disk.qcow2", base=image)),),
        seed=own / "seed.iso",
        console=own / "console.log",
    )
    return domain_xml(spec, host, files, parse_networks(NETWORKS))


def main(folder: Path, image: Path, count: int, *, at_once: bool) -> list[float]:
    """Make the guests, remove them, and return the seconds."""
    libvirt, _ = import_libvirt()
    connection: Any = libvirt.open(None)
    host = read_host(connection)
    folder.mkdir()
    definitions = [definition(folder, image, host) for _ in range(count)]
    times = []

    def make(xml: str) -> Any:
        domain = connection.defineXML(xml)
        domain.create()
        return domain

    def remove(domain: Any) -> None:
        domain.destroy()
        domain.undefine()

    with ThreadPoolExecutor(CALLS_AT_ONCE) as pool:
        for group in [definitions] if at_once else [[xml] for xml in definitions]:
            started = time.perf_counter()
            made = list(pool.map(make, group))
            times.append(time.perf_counter() - started)
            list(pool.map(remove, made))
    shutil.rmtree(folder)
    return times


if __name__ == "__main__":
    print(json.dumps(main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]), at_once=sys.argv[4] == "all")))
