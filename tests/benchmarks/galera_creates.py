"""Mixed creates on a Galera cluster, beside a single server. The other two members' processor time does not count."""

from contextlib import ExitStack
from dataclasses import replace

from tests.benchmarks.create_comparison import TENANTS, in_turns, start
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import mixed
from tests.benchmarks.stage import stage
from tests.benchmarks.storage_creates import NODES, cost_ratio
from tests.servers import MariaDBServer
from tests.support.databases.galera import GaleraCluster
from tests.support.scale.production_site import MARIADB_OPTIONS

SINGLE = "a single server"
GALERA = "Galera"


def beside_single_server(server: MariaDBServer, pace: Pace) -> list[Figure]:
    with ExitStack() as stack:
        cluster = stack.enter_context(GaleraCluster(options=MARIADB_OPTIONS))
        variants = {}
        for name, writer in {SINGLE: server, GALERA: cluster.members[0]}.items():
            variant = start(stack, stack.enter_context(stage(writer)), NODES, tenants=TENANTS)
            variants[name] = replace(variant, bodies=mixed, own_server=writer)
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [figure for pair in measured.values() for figure in pair]
    return [*figures, cost_ratio(measured, GALERA, SINGLE, at_most=1.25)]
