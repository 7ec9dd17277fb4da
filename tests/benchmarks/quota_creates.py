"""Mixed creates of one large tenant under a quota, beside plain mixed creates on empty nodes."""

import time
from contextlib import ExitStack
from dataclasses import replace
from itertools import cycle, islice

from fleet.ledger.apply import apply
from fleet.model.capacity.resources import AMOUNT_MAX, DIMENSIONS
from tests.benchmarks.create_comparison import TENANTS, in_turns, start
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import mixed
from tests.benchmarks.stage import Stage, stage
from tests.benchmarks.storage_creates import cost_ratio
from tests.servers import MariaDBServer
from tests.support.ledger import fleet_setup
from tests.support.ledger.quota_setup import set_quota

PLAIN = "no quota"
TENANT = "large"
FILLED_AT_ONCE = 100


def under_quota(server: MariaDBServer, pace: Pace, nodes: int = 1000, instances: int = 20_000) -> list[Figure]:
    name = f"a quota, and {instances:,} instances"
    with ExitStack() as stack:
        plain = start(stack, stack.enter_context(stage(server)), nodes, tenants=TENANTS)
        built = stack.enter_context(stage(server))
        limited = start(stack, built, nodes, tenants=[TENANT])
        _fill(built, instances)
        began = time.perf_counter()
        quota = set_quota(built.database, TENANT, **dict.fromkeys(DIMENSIONS, AMOUNT_MAX))
        setting = Figure(name=f"set {name}", value=time.perf_counter() - began, unit="s")
        assert quota.used["instances"] == instances
        variants = {PLAIN: replace(plain, bodies=mixed), name: replace(limited, bodies=mixed, reset=lambda: None)}
        measured = in_turns(server, variants, CLIENTS, pace)
    return [setting, *measured[PLAIN], *measured[name], cost_ratio(measured, name, PLAIN, at_most=1.2)]


def _fill(built: Stage, instances: int) -> None:
    """The instances are small, so that both variants find as much room."""
    node_ids = cycle(row["id"] for row in fleet_setup.rows(built.database, "SELECT id FROM nodes"))
    for _ in range(instances // FILLED_AT_ONCE):
        asks = [fleet_setup.ask(node_id, namespace=TENANT) for node_id in islice(node_ids, FILLED_AT_ONCE)]
        apply(built.database, [fleet_setup.plan_of(ask) for ask in asks])
