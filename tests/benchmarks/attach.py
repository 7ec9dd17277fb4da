"""The echo of a key in `fleet instance console --attach`, beside libvirt's own console stream of the same guest."""

import json
import statistics
import sys
from pathlib import Path

from fleet.trial.embedded_hosts.packages import fetch
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.benchmarks import direct_console
from tests.benchmarks.figures import Figure
from tests.libvirt_node import LibvirtNode, libvirt_node
from tests.provision import UNPACKED
from tests.servers import MariaDBServer
from tests.support.programs.terminal import ESCAPE
from tests.support.scale.production_site import MARIADB_OPTIONS

RATIO_MAX = 8
KEYS_PER_ROUND = 40
DIRECT_SECONDS_MAX = 120
GUEST = "echo"


def echo_times(rounds: int) -> list[Figure]:
    try:
        packages = fetch(UNPACKED / "hypervisor", print)
    except CannotRunHosts as reason:
        print(f"  the attached console is not measured: {reason}")
        return []
    direct: list[float] = []
    attached: list[float] = []
    with (
        MariaDBServer(options=MARIADB_OPTIONS) as server,
        libvirt_node(packages, database_url=server.url(server.create_database())) as node,
    ):
        uuid = node.start_tiny(packages, GUEST)
        for _ in range(rounds):
            attached += _through_fleet(node)
            direct += _direct(node, uuid)
    floor = echo_figure("floor: echo of a key through libvirt's console stream, p95", direct)
    whole = echo_figure("echo of a key on the attached console, p95", attached)
    ratio = Figure(
        name="echo of a key: as long as its floor, p95",
        value=whole.value / floor.value,
        unit="times",
        at_most=RATIO_MAX,
        detail=f"fleet adds {whole.value - floor.value:.1f} ms",
    )
    return [floor, whole, ratio]


def _through_fleet(node: LibvirtNode) -> list[float]:
    with node.attach(GUEST) as terminal:
        terminal.expect(b"Ctrl-]")
        times = direct_console.time_echoes(KEYS_PER_ROUND, terminal.press, terminal.expect)
        terminal.press(ESCAPE)
        assert terminal.exit_code() == 0
    return times


def _direct(node: LibvirtNode, uuid: str) -> list[float]:
    program = [sys.executable, "-m", direct_console.__name__, uuid, str(KEYS_PER_ROUND)]
    done = node.host.run(["env", "-C", Path(__file__).parents[2], *program], timeout=DIRECT_SECONDS_MAX)
    times: list[float] = json.loads(done.stdout)
    return times


def echo_figure(name: str, seconds: list[float]) -> Figure:
    detail = f"{len(seconds)} keys, p50 {1000 * statistics.median(seconds):.1f} ms"
    return Figure(name=name, value=1000 * statistics.quantiles(seconds, n=20)[-1], unit="ms", detail=detail)
