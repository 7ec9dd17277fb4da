"""Full and incremental snapshots and their restores, beside the peer, borg and restic. The costs are processor time."""

import math
import os
import resource
import shutil
import statistics
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from fleet.model.snapshot_chains import LINKS_MAX
from fleet.model.units import GIB
from fleet.services.disk_snapshots.store import MANIFEST, Manifest
from tests import provision
from tests.benchmarks.figures import Figure
from tests.benchmarks.guests import host_packages
from tests.benchmarks.peer import FLEET, PEER, against_peer, in_rotation, peer_release
from tests.libvirt_node import LibvirtNode, libvirt_node
from tests.servers import MariaDBServer
from tests.support.guests.data_guest import (
    MEMORY_MB_MAX,
    ROOM_MB_MAX,
    SECONDS_MAX,
    Cost,
    DataGuest,
    changed_blocks,
    data_blocks,
    register_image,
    write_raw,
)
from tests.support.programs.releases import TODAY, Release
from tests.support.scale.production_site import MARIADB_OPTIONS

DATA_MB = 2048
QUICK_DATA_MB = 256
ROUNDS_MAX = 3
STORED_PERCENT_MAX = 1.5
INCREMENT_RATIO_MAX = 0.3
CHAIN_RATIO_MAX = 1.5
# Chains end at different lengths. With this API, each has the longest.
API_WITH_LONGEST_CHAINS = TODAY.python("-m", "tests.benchmarks.longest_chains_api")


@dataclass(frozen=True)
class Tool:
    """A backup program, which gets the disk as a sparse raw file. That spares it QEMU and the network."""

    name: str
    need: provision.Need
    create: Sequence[str]  # arguments
    back_up: Sequence[str]  # arguments; {} stands for the number of the backup


_BORG = ("create", "--sparse", "--chunker-params=fixed,65536", "--compression=zstd,3", "--files-cache=disabled", "::{}")
TOOLS = (
    # Which hash is faster depends on the processor.
    Tool("borg with SHA-256", provision.BORG, ("init", "--encryption=none"), _BORG),
    Tool("borg with BLAKE2", provision.BORG, ("init", "--encryption=authenticated-blake2"), _BORG),
    Tool("restic", provision.RESTIC, ("init",), ("backup", "--force")),
)


def measure(data_mb: int, rounds: int) -> list[Figure]:
    packages = host_packages()
    peer = peer_release()
    if packages is None or peer is None:
        return []
    rounds = min(rounds, ROUNDS_MAX)
    disk_gb = math.ceil(2 * data_mb / 1024)
    costs: dict[tuple[str, str], list[Cost]] = defaultdict(list)  # by release and work
    stored_percents = []
    with _node_of(TODAY, packages) as own, _node_of(peer, packages) as peers:
        for name, node in in_rotation([(FLEET, own), (PEER, peers)], rounds):
            guest = DataGuest(node, "data", disk_gb, data_blocks(data_mb))
            guest.start()
            costs[name, "first snapshot"].append(guest.snapshot("first"))
            guest.stop()
            if node is own:
                guest.write(changed_blocks(data_mb, seed=1))
                guest.start()
                costs[name, "increment"].append(guest.snapshot("second"))
                guest.stop()
                stored_percents.append(100 * guest.stored_bytes("second") / guest.stored_bytes("first"))
            costs[name, "restore"].append(guest.restore("first"))
            guest.delete()
        guest = _guest_with_longest_chain(own, disk_gb, data_mb)
        for work, link in in_rotation([("restore of a full copy", 0), ("restore of a chain", LINKS_MAX - 1)], rounds):
            costs[FLEET, work].append(guest.restore(f"link-{link}"))
    stored = Figure(
        name="stored after a change of 1 %, of the first snapshot",
        value=max(stored_percents),
        unit="%",
        at_most=STORED_PERCENT_MAX,
        detail=f"{data_mb} MiB of data on {disk_gb} GiB",
    )
    provision.provide((provision.BORG, provision.RESTIC))
    tools = {tool.name: _second_backups(tool, disk_gb, data_mb, rounds) for tool in TOOLS}
    return [stored, *_figures(costs, tools)]


@contextmanager
def _node_of(release: Release, packages: Path) -> Iterator[LibvirtNode]:
    is_today = release is TODAY
    with (
        MariaDBServer(options=MARIADB_OPTIONS) as server,
        libvirt_node(
            packages,
            database_url=server.url(server.create_database()),
            api=API_WITH_LONGEST_CHAINS if is_today else release.daemon("api"),
            worker=release.daemon("worker"),
            stored_settings={"INCREMENTAL_SNAPSHOTS": "true"} if is_today else {},
        ) as node,
    ):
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


def _second_backups(tool: Tool, disk_gb: int, data_mb: int, rounds: int) -> list[float]:
    """Return the processor seconds of each backup after a change of 1 %. None is taken without the program."""
    program = provision.find(tool.need)
    if isinstance(program, provision.Missing):
        print(f"  {tool.name} is not measured: {program}")
        return []
    folder = Path(tempfile.mkdtemp(prefix="fleet-backups-"))
    raw = folder / "disk.raw"
    repository = str(folder / "repository")
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "BORG_REPO": repository,
        "BORG_PASSPHRASE": "benchmark",
        "RESTIC_REPOSITORY": repository,
        "RESTIC_PASSWORD": "benchmark",
    }

    def run(*arguments: str | Path) -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run(
            [program.path, *arguments], env=environment, check=True, capture_output=True, timeout=SECONDS_MAX
        )
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    try:
        run(*tool.create)
        seconds = []
        for number in range(rounds + 1):
            write_raw(raw, disk_gb * GIB, changed_blocks(data_mb, seed=number) if number else data_blocks(data_mb))
            seconds.append(run(*(argument.format(number) for argument in tool.back_up), raw))
        return seconds[1:]
    finally:
        shutil.rmtree(folder)


def _figures(costs: Mapping[tuple[str, str], Sequence[Cost]], tools: Mapping[str, list[float]]) -> list[Figure]:
    times = {}
    for (name, work), found in costs.items():
        seconds = [cost.processor_seconds for cost in found]
        elapsed = f"{statistics.median(cost.seconds for cost in found):.1f} s elapsed"
        times[name, work] = _median(f"{work}: processor time of {name}", seconds, elapsed)
    increment = times[FLEET, "increment"]
    figures = [
        *times.values(),
        against_peer("increment / first snapshot", increment, times[PEER, "first snapshot"], INCREMENT_RATIO_MAX),
        against_peer("first snapshot", times[FLEET, "first snapshot"], times[PEER, "first snapshot"]),
        against_peer("restore", times[FLEET, "restore"], times[PEER, "restore"]),
        Figure(
            name=f"restore: chain of {LINKS_MAX} / full copy",
            value=times[FLEET, "restore of a chain"].value / times[FLEET, "restore of a full copy"].value,
            unit="",
            at_most=CHAIN_RATIO_MAX,
        ),
    ]
    for name, seconds in tools.items():
        if seconds:
            theirs = _median(f"increment: processor time of {name}", seconds)
            ratio = Figure(
                name=f"increment: {FLEET} / {name}", value=increment.value / theirs.value, unit="", at_most=1
            )
            figures += [theirs, ratio]
    for work in ("first snapshot", "increment", "restore", "restore of a chain"):
        room_mb = max(cost.room_mb for cost in costs[FLEET, work])
        memory_mb = max(cost.memory_mb for cost in costs[FLEET, work])
        figures.append(Figure(name=f"{work}: room on the node", value=room_mb, unit="MiB", at_most=ROOM_MB_MAX))
        figures.append(Figure(name=f"{work}: memory on the node", value=memory_mb, unit="MB", at_most=MEMORY_MB_MAX))
    return figures


def _median(name: str, seconds: list[float], detail: str = "") -> Figure:
    return Figure(name=name, value=statistics.median(seconds), unit="s", rounds=seconds, detail=detail)
