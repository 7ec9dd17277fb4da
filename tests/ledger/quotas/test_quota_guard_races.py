"""Creates, batches, resizes and deletes race for a quota, and with the request that sets it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.quotas import quota_counters, quota_limits
from fleet.model.access.actor import FLEET
from tests.servers import wait_until
from tests.support.databases.row_locks import lock_wait_seen
from tests.support.ledger import fleet_setup
from tests.support.ledger.quota_setup import set_quota, used
from tests.support.scale.sizes import sized

LIMIT = 4
RACERS = 5


def is_ever_wrong(db, trials):
    """Whether a trial passes the quota or miscounts. Each racer has its own node, so only the quota orders them."""
    nodes = [fleet_setup.node(db, cpus=100) for _ in range(RACERS)]
    set_quota(db, cpus=LIMIT)
    start = threading.Barrier(RACERS)

    def create(node_id, count):
        apply(db, [fleet_setup.plan_of(fleet_setup.ask(node_id, wait=True)) for _ in range(count)])

    def race(work):
        start.wait(60)
        work()

    with ThreadPoolExecutor(RACERS) as pool:
        for _ in range(trials):
            resized = fleet_setup.admitted(db, fleet_setup.ask(nodes[0]))
            deleted = fleet_setup.admitted(db, fleet_setup.ask(nodes[1]))
            racers = [
                partial(fleet_setup.grow, db, fleet_setup.ask(nodes[0], cpus=2, instance_uuid=resized)),
                partial(fleet_setup.delete, db, deleted),
                partial(create, nodes[2], 1),
                partial(create, nodes[3], 1),
                partial(create, nodes[4], 2),
            ]
            list(pool.map(race, racers))
            held = charges.everything(db)
            cpus = sum(charge.amounts.cpus for charge in held)
            if cpus > LIMIT or cpus != used(db, "cpus"):
                return True
            assert cpus >= LIMIT - 1, "a racer was refused although there was room"
            for charge in held:
                fleet_setup.delete(db, charge.instance_uuid)
    return False


@pytest.mark.system
@pytest.mark.timeout(900)
def test_no_quota_is_passed(maria):
    assert not is_ever_wrong(maria, sized(50, soak=1000))
    fleet_setup.assert_exact(maria)


def test_without_the_lock_the_race_is_lost(maria, monkeypatch):
    monkeypatch.setattr(quota_counters, "LOCK", quota_counters.READ)

    assert is_ever_wrong(maria, 50)


def test_new_quota_counts_a_change_that_did_not_know_of_it(maria):
    node_id = fleet_setup.node(maria, cpus=8)
    uuid = fleet_setup.admitted(maria, fleet_setup.ask(node_id))
    setting = []

    with ThreadPoolExecutor(1) as pool:

        def set_meanwhile():
            setting.append(
                pool.submit(quota_limits.put, maria, fleet_setup.NAMESPACE, lambda _present: {"cpus": 2}, by=FLEET)
            )
            wait_until(lambda: setting[0].done() or lock_wait_seen(maria), seconds=30, what="the quota is written")

        with fleet_setup.interrupted(set_meanwhile):
            fleet_setup.grow(maria, fleet_setup.ask(node_id, cpus=3, instance_uuid=uuid))

    assert setting[0].result().used["cpus"] == 3
    fleet_setup.assert_exact(maria)
