"""Mixed creates with an automatic address from a range that is 90 % full, beside plain mixed creates."""

import random
import time
from contextlib import ExitStack
from dataclasses import replace
from ipaddress import IPv4Address

from sqlalchemy import Connection

from fleet.ledger.db.statements import Batch
from fleet.ledger.networks import addresses, allocation, changes
from fleet.model.access.actor import FLEET
from fleet.model.networks.cluster_network import ClusterNetwork
from tests.benchmarks.create_comparison import TENANTS, in_turns, start
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import mixed
from tests.benchmarks.stage import Stage, stage
from tests.benchmarks.storage_creates import cost_ratio
from tests.servers import MariaDBServer
from tests.support.ledger import fleet_setup

PLAIN = "no address"
AUTOMATIC = "an address from a range of 60,000 that is 90 % full"
USED = 54_000
NETWORK = ClusterNetwork(
    name="prod", node_network="lan", subnet="10.0.0.0/16", gateway="10.0.0.1", range="10.0.1.0-10.0.235.95"
)
FREE_NEW = "DELETE FROM instance_addresses WHERE network = 'lan' AND instance_uuid <> :holder"


def in_crowded_range(server: MariaDBServer, pace: Pace, nodes: int = 1000) -> list[Figure]:
    with ExitStack() as stack:
        plain = start(stack, stack.enter_context(stage(server)), nodes, tenants=TENANTS)
        built = stack.enter_context(stage(server))
        changes.create(built.database, NETWORK, by=FLEET)
        on_network = start(stack, built, nodes, tenants=TENANTS)
        holder = _fill(built)
        began = time.perf_counter()
        room = allocation.room(built.database, NETWORK)
        counting = Figure(name="count a range of 60,000", value=time.perf_counter() - began, unit="s")
        assert (room.total, room.used) == (60_000, USED)
        automatic = replace(
            on_network,
            bodies=lambda client, nth: {**mixed(client, nth), "networks": ["prod"]},
            reset=lambda: None,
            before_turn=lambda: fleet_setup.execute(built.database, FREE_NEW, holder=holder),  # or it would fill up
        )
        measured = in_turns(server, {PLAIN: replace(plain, bodies=mixed), AUTOMATIC: automatic}, CLIENTS, pace)
        assert allocation.room(built.database, NETWORK).used > USED
    return [counting, *measured[PLAIN], *measured[AUTOMATIC], cost_ratio(measured, AUTOMATIC, PLAIN, at_most=1.4)]


def _fill(built: Stage) -> str:
    """One instance holds the addresses, which are scattered at random. Return its uuid."""
    node_id = fleet_setup.rows(built.database, "SELECT id FROM nodes LIMIT 1")[0]["id"]
    holder = fleet_setup.admitted(built.database, fleet_setup.ask(node_id, namespace=TENANTS[0]))
    assert NETWORK.range is not None
    first, last = (int(IPv4Address(end)) for end in NETWORK.range.split("-"))
    used = [str(IPv4Address(number)) for number in random.Random(0).sample(range(first, last + 1), USED)]

    def insert(conn: Connection) -> None:
        for first in range(0, USED, 1000):
            batch = Batch(conn)
            for address in used[first : first + 1000]:
                addresses.INSERT.into(batch, network="lan", address=address, uuid=holder)
            batch.send()

    built.database.unit(insert)
    return holder
