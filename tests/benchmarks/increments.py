"""Full and incremental snapshots and their restores, beside the peer, borg and restic. The costs are processor time."""

import math
import statistics
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from fleet.model.snapshots.snapshot_chains import LINKS_MAX
from fleet.services.disk_snapshots.store import MANIFEST, Manifest
from fleet.trial.processes import Processes
from tests.benchmarks import backup_tools
from tests.benchmarks.figures import Figure
from tests.benchmarks.guests import host_packages
from tests.benchmarks.idle_node import site_with_node
from tests.benchmarks.peer import FLEET, PEER, against_peer, in_rotation
from tests.libvirt_node import LibvirtNode
from tests.support.guests.data_guest import (
    MEMORY_MB_MAX,
    ROOM_MB_MAX,
    Cost,
    DataGuest,
    changed_blocks,
    data_blocks,
    register_image,
)
from tests.support.programs.releases import Release
from tests.support.scale.production_site import START_SECONDS_MAX

DATA_MB = 2048
QUICK_DATA_MB = 256
ROUNDS_MAX = 3
STORED_PERCENT_MAX = 1.5
CHAIN_RATIO_MAX = 1.5


class SiteAsPlane(NamedTuple):
    """What `DataGuest` reads of a control plane."""

    state: Path
    processes: Processes


def measure(releases: Sequence[Release], data_mb: int, rounds: int) -> list[Figure]:
    packages = host_packages()
    if packages is None:
        return []
    rounds = min(rounds, ROUNDS_MAX)
    disk_gb = math.ceil(2 * data_mb / 1024)
    costs: dict[tuple[str, str], list[Cost]] = defaultdict(list)  # by release and work
    stored_percents = []
    tools: dict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        nodes = {release.name: stack.enter_context(_node_of(release, packages)) for release in releases}
        back_up = stack.enter_context(backup_tools.after_first_backups(disk_gb, data_mb))
        for name in in_rotation(list(nodes), rounds):
            guest = DataGuest(nodes[name], "data", disk_gb, data_blocks(data_mb))
            guest.start()
            costs[name, "first snapshot"].append(guest.snapshot("first"))
            guest.stop()
            guest.write(changed_blocks(data_mb, seed=1))
            guest.start()
            costs[name, "increment"].append(guest.snapshot("second"))
            guest.stop()
            if name == FLEET:
                stored_percents.append(100 * guest.stored_bytes("second") / guest.stored_bytes("first"))
                for tool, seconds in back_up().items():  # in the same turn, because the machine's speed drifts
                    tools[tool].append(seconds)
            costs[name, "restore"].append(guest.restore("first"))
            guest.delete()
        guest = _guest_with_longest_chain(nodes[FLEET], disk_gb, data_mb)
        for work, link in in_rotation([("restore of a full copy", 0), ("restore of a chain", LINKS_MAX - 1)], rounds):
            costs[FLEET, work].append(guest.restore(f"link-{link}"))
    stored = Figure(
        name="stored after a change of 1 %, of the first snapshot",
        value=max(stored_percents),
        unit="%",
        at_most=STORED_PERCENT_MAX,
        detail=f"{data_mb} MiB of data on {disk_gb} GiB",
    )
    return [stored, *_figures(costs, tools)]


@contextmanager
def _node_of(release: Release, packages: Path) -> Iterator[LibvirtNode]:
    # Chains end at different lengths. With this API, each has the longest.
    api_command = release.python("-m", "tests.benchmarks.longest_chains_api")
    with site_with_node(release, packages, api_command) as (site, host, admin):
        if release.name == PEER:  # 0.5.0 has a switch
            site.ctl("set-config", "INCREMENTAL_SNAPSHOTS", "true")
        node = LibvirtNode(SiteAsPlane(site.folder, site.processes), host, admin)
        site.processes.wait_until("the node has reported", node.is_ready, START_SECONDS_MAX)
        register_image(node)
        yield node


def _guest_with_longest_chain(node: LibvirtNode, disk_gb: int, data_mb: int) -> DataGuest:
    guest = DataGuest(node, "chain", disk_gb, data_blocks(data_mb))
    guest.snapshot("link-0")
    for link in range(1, LINKS_MAX):
        guest.write(changed_blocks(data_mb, seed=link))
        guest.snapshot(f"link-{link}")
    last = Manifest.model_validate_json((guest.folder_of(f"link-{LINKS_MAX - 1}") / MANIFEST).read_bytes())
    assert last.snapshot.links["root"].depth == LINKS_MAX - 1, "the chain has ended early"
    return guest


def _figures(costs: Mapping[tuple[str, str], Sequence[Cost]], tools: Mapping[str, list[float]]) -> list[Figure]:
    times = {}
    for (name, work), found in costs.items():
        seconds = [cost.processor_seconds for cost in found]
        elapsed = f"{statistics.median(cost.seconds for cost in found):.1f} s elapsed"
        times[name, work] = _median(f"{work}: processor time of {name}", seconds, elapsed)
    increment = times[FLEET, "increment"]
    figures = [
        *times.values(),
        *(against_peer(work, times[FLEET, work], cost) for (name, work), cost in times.items() if name == PEER),
        Figure(
            name=f"restore: chain of {LINKS_MAX} / full copy",
            value=times[FLEET, "restore of a chain"].value / times[FLEET, "restore of a full copy"].value,
            unit="",
            at_most=CHAIN_RATIO_MAX,
        ),
    ]
    for name, seconds in tools.items():
        theirs = _median(f"increment: processor time of {name}", seconds)
        ratio = Figure(name=f"increment: {FLEET} / {name}", value=increment.value / theirs.value, unit="", at_most=1)
        figures += [theirs, ratio]
    for work in ("first snapshot", "increment", "restore", "restore of a chain"):
        room_mb = max(cost.room_mb for cost in costs[FLEET, work])
        memory_mb = max(cost.memory_mb for cost in costs[FLEET, work])
        figures.append(Figure(name=f"{work}: room on the node", value=room_mb, unit="MiB", at_most=ROOM_MB_MAX))
        figures.append(Figure(name=f"{work}: memory on the node", value=memory_mb, unit="MB", at_most=MEMORY_MB_MAX))
    return figures


def _median(name: str, seconds: list[float], detail: str = "") -> Figure:
    return Figure(name=name, value=statistics.median(seconds), unit="s", rounds=seconds, detail=detail)
