"""Batches and single creates that race for the last slots of two nodes; the suite and the benchmark share it."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.model.admission import Admitted
from tests.support import fleet_setup

SLOTS = 2
BATCH_SIZES = (1, 1, 3, 4)


def oversold_trials(db: Database, trials: int) -> int:
    """Return in how many trials a node held more charges than it has slots."""
    node_ids = {name: fleet_setup.node(db, name, cpus=SLOTS) for name in ("race-a", "race-b")}
    order = list(node_ids.values())
    # Without spare room elsewhere the cluster's guard would hide a broken guard of the nodes.
    fleet_setup.node(db, "race-spare", cpus=100)
    start = threading.Barrier(len(BATCH_SIZES))

    def race(size: int) -> list[str]:
        asks = [fleet_setup.ask(order[(size + nth) % 2]) for nth in range(size)]
        plans = [fleet_setup.plan_of(one) for one in asks]
        start.wait(60)
        return [
            one.instance_uuid
            for one, outcome in zip(asks, apply(db, plans), strict=True)
            if isinstance(outcome, Admitted)
        ]

    oversold = admitted = 0
    with ThreadPoolExecutor(len(BATCH_SIZES)) as pool:
        for trial in range(trials):
            for name in node_ids if trial % 100 == 0 else ():
                fleet_setup.publish(db, name, cpus=SLOTS)
            winners = {uuid for found in pool.map(race, BATCH_SIZES) for uuid in found}
            charged = fleet_setup.charged_to(db)
            assert charged.keys() == winners
            oversold += any(list(charged.values()).count(node_id) > SLOTS for node_id in order)
            admitted += len(winners)
            for uuid in winners:
                fleet_setup.delete(db, uuid)
    assert admitted >= trials * SLOTS, "the racers rarely filled a node"
    fleet_setup.assert_exact(db)
    return oversold
