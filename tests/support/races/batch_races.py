"""Batches and single creates that race for the last room of nodes or a storage, in tests and benchmarks."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.model.capacity.admission import Admitted
from tests.support.ledger import fleet_setup

SLOTS = 2
BATCH_SIZES = (1, 1, 3, 4)
STORAGE_GB = 100
DISK_GB = 20  # each batch fits alone, so both the sum and the single disks meet the guard


def oversold_trials(db: Database, trials: int) -> int:
    """Return in how many trials a node held more charges than it has slots."""
    node_ids = {name: fleet_setup.node(db, name, cpus=SLOTS) for name in ("race-a", "race-b")}
    order = list(node_ids.values())
    # Without spare room elsewhere the cluster's guard would hide a broken guard of the nodes.
    fleet_setup.node(db, "race-spare", cpus=100)
    oversold = admitted = 0
    with ThreadPoolExecutor(len(BATCH_SIZES)) as pool:
        for trial in range(trials):
            for name in node_ids if trial % 100 == 0 else ():
                fleet_setup.publish(db, name, cpus=SLOTS)
            racers = [[_plan(order[(size + nth) % 2]) for nth in range(size)] for size in BATCH_SIZES]
            winners = _race(db, pool, racers)
            charged = fleet_setup.charged_to(db)
            assert charged.keys() == winners
            oversold += any(list(charged.values()).count(node_id) > SLOTS for node_id in order)
            admitted += len(winners)
            for uuid in winners:
                fleet_setup.delete(db, uuid)
    assert admitted >= trials * SLOTS, "the racers rarely filled a node"
    fleet_setup.assert_exact(db)
    return oversold


def oversold_storage_trials(db: Database, trials: int) -> int:
    """Return in how many trials a storage held more than its size.

    Each create has a node of its own, so only the storage's guard keeps the racers apart.
    """
    node_ids = [
        [fleet_setup.node(db, cpus=100, disk_gb=STORAGE_GB, storage="race") for _ in range(size)]
        for size in BATCH_SIZES
    ]
    # Without spare room elsewhere the cluster's guard would hide a broken guard of the storage.
    fleet_setup.node(db, cpus=100, disk_gb=100 * STORAGE_GB)
    oversold = 0
    with ThreadPoolExecutor(len(BATCH_SIZES)) as pool:
        for _ in range(trials):
            winners = _race(db, pool, [[_plan(node_id, DISK_GB) for node_id in own] for own in node_ids])
            held = charges.everything(db)
            assert {charge.instance_uuid for charge in held} == winners
            held_gb = sum(charge.amounts.disk_gb for charge in held)
            assert held_gb + DISK_GB > STORAGE_GB, "a create was refused although it had room"
            # A delete recounts the storage, so compare its counter before.
            assert fleet_setup.rows(db, "SELECT used_disk_gb FROM storages")[0]["used_disk_gb"] == held_gb
            if held_gb > STORAGE_GB:
                oversold += 1
            for uuid in winners:
                fleet_setup.delete(db, uuid)
    fleet_setup.assert_exact(db)
    return oversold


def _plan(node_id: int, disk_gb: int = 0) -> Plan:
    return fleet_setup.plan_of(fleet_setup.ask(node_id, disk_gb=disk_gb))


def _race(db: Database, pool: ThreadPoolExecutor, racers: Sequence[Sequence[Plan]]) -> set[str]:
    """Apply the plans of all racers at the same moment. Return the uuids of the admitted instances."""
    start = threading.Barrier(len(racers))

    def run(plans: Sequence[Plan]) -> list[str]:
        start.wait(60)
        outcomes = zip(plans, apply(db, plans), strict=True)
        return [plan.growth.instance_uuid for plan, outcome in outcomes if isinstance(outcome, Admitted)]

    return {uuid for admitted in pool.map(run, racers) for uuid in admitted}
