"""What only newer guests have (`model/domains/board.py`): one socket, and a generation id.

Only the live definition has the topology. Each start derives it from the vCPUs, so a resize need not maintain it.
"""

import json
from collections.abc import Mapping
from typing import Final
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.elements import add, metadata_of, remove
from fleet.hypervisor.libvirt.xml.hardware import hardware_in
from fleet.model.domains.board import BOARD_VERSION, FIRST_BOARD_VERSION

_VERSION: Final = "board_version"  # in the metadata


def board_version_in(metadata: Mapping[str, str]) -> int:
    return int(metadata.get(_VERSION, FIRST_BOARD_VERSION))


def put_newest_board(domain: ET.Element, host: Host) -> None:
    metadata_of(domain)[_VERSION] = str(BOARD_VERSION)
    if host.has_generation_id and domain.find("genid") is None:
        add(domain, "genid", text=str(uuid4()))  # libvirt would fill an empty element anew at each start


def renew_generation_id(domain: ET.Element) -> None:
    """Tell the guest that its disks have gone back in time. A domain controller then mends its replication."""
    for generation_id in domain.iterfind("genid"):
        generation_id.text = str(uuid4())


def put_one_socket(live: ET.Element) -> None:
    """Windows adds only whole sockets while it runs, so a guest that may grow keeps a socket for each vCPU."""
    cpu = live.find("cpu")
    if cpu is not None and cpu.find("topology") is None and _gets_one_socket(metadata_of(live)):
        add(cpu, "topology", sockets="1", cores=live.findtext("vcpu", "1"), threads="1")


def drop_one_socket(live: ET.Element) -> None:
    if _gets_one_socket(metadata_of(live)):
        remove(live, "cpu/topology")


def _gets_one_socket(metadata: Mapping[str, str]) -> bool:
    """A guest with dedicated cores has their topology in its stored definition."""
    if board_version_in(metadata) < BOARD_VERSION or hardware_in(metadata).cores:
        return False
    return not json.loads(metadata.get("request", "{}")).get("max_cpus")
