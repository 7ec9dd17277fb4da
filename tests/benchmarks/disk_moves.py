"""The move of a running guest's disk, beside libvirt's block copy, pivot and the removal of the old file."""

import statistics
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.benchmarks.figures import Figure
from tests.benchmarks.guests import guest_node, host_packages
from tests.benchmarks.snapshots import guest_with_data, seconds_of
from tests.hypervisor.libvirt_driver import load_binding, marked_pool
from tests.libvirt_node import WORK_SECONDS_MAX
from tests.servers import wait_until

DATA_MB = 1024
RATIO_MAX = 1.2
POLL_SECONDS = 0.02


def disk_move(rounds: int) -> list[Figure]:
    """In each round, libvirt and then fleet move the disk to `bulk` and back."""
    packages = host_packages()
    if packages is None:
        return []
    lib = load_binding(packages)
    floors = []
    moves = []
    with tempfile.TemporaryDirectory(prefix="fleet-pool-") as folder:
        bulk = Path(marked_pool(Path(folder, "bulk")).path)
        with guest_node(NODE_STORAGE_POOLS=f"bulk={bulk}") as node:
            assert node is not None
            disk = guest_with_data(node, "db", DATA_MB)
            with closing(lib.open(node.host.uri)) as connection:
                domain = connection.lookupByUUIDString(disk.parent.name)
                for _ in range(rounds):
                    floors.append(_move_directly(lib, domain, disk, bulk / disk.name))
                    floors.append(_move_directly(lib, domain, bulk / disk.name, disk))
                    moves.append(seconds_of(node, "/instances/db/disks/root/move", {"pool": "bulk"}))
                    moves.append(seconds_of(node, "/instances/db/disks/root/move", {"pool": "default"}))
    floor = statistics.median(floors)
    move = statistics.median(moves)
    data = f"{DATA_MB} MiB"
    return [
        Figure(name=f"floor: libvirt's block copy and pivot of {data}", value=floor, unit="s", rounds=floors),
        Figure(name=f"disk move of {data}", value=move, unit="s", rounds=moves),
        Figure(name=f"disk move of {data}: as long as its floor", value=move / floor, unit="times", at_most=RATIO_MAX),
    ]


def _move_directly(lib: Any, domain: Any, source: Path, target: Path) -> float:
    element = f'<disk type="file"><driver type="qcow2"/><source file="{target}"/></disk>'
    started = time.monotonic()
    domain.blockCopy("vda", element, None, lib.VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB | lib.VIR_DOMAIN_BLOCK_COPY_SHALLOW)
    wait_until(
        lambda: "ready='yes'" in domain.XMLDesc(0), seconds=WORK_SECONDS_MAX, what="the copy", poll_seconds=POLL_SECONDS
    )
    domain.blockJobAbort("vda", lib.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT)
    source.unlink()
    return time.monotonic() - started
