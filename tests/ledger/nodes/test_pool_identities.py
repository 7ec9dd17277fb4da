"""Which RBD pools the ledger counts, and how far."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import asdict, replace

import pytest

from fleet.ledger.capacity import holdings
from fleet.ledger.nodes import node_registry, pool_identities, samples, supplies
from fleet.ledger.plan import GuardRefused
from fleet.model.access.actor import FLEET
from fleet.model.capacity.supply import NO_NODE, Need
from fleet.model.nodes.sample import SampleIn
from fleet.model.storage.storage_pools import PoolSample, pools_in
from fleet.services.operations.creation.create import Created
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup

POOL = PoolSample(storage="ceph", total_gb=100, free_gb=100, foreign_gb=0, identity="one/1/id", devices="3")
NEIGHBOUR = {"storage": "ceph-2", "identity": "one/2/id", "devices": "6"}
DECLARED = {"has_declared_total": True}


class Site:
    def __init__(self, db, **config):
        self.db = db
        self.config = config
        self.ids = {name: fleet_setup.register(db, name, backend="simulated") for name in "ab"}

    def context(self):
        return placement_setup.context(self.db, scheduler_target_load="0", **self.config)

    def report(self, node, **changes):
        """Return the causes of the pools that are offline."""
        pools = {name: asdict(replace(POOL, **fields)) for name, fields in changes.items()}
        metrics = fleet_setup.figures(**placement_setup.ROOM, storage_pools=pools)
        samples.publish(self.db, [SampleIn(node, metrics)], self.context().configuration())
        stored = pools_in(node_registry.get(self.db, node).metrics)
        return {name: pool.offline for name, pool in stored.items() if pool.offline}

    def admits(self, node, disk_gb):
        body = {"cpus": 1, "memory_mb": 64, "disk_gb": disk_gb, "pool": "vms", "placement": {"node": node}}
        return isinstance(placement_setup.create(self.context(), body), Created)

    def limits(self):
        offered = supplies.of_nodes(self.db, list(self.ids.values()))
        return [supply.total for node_id in self.ids.values() for supply in offered[node_id]]


@pytest.fixture
def site(db):
    site = Site(db)
    assert site.report("a", vms={}) == {}
    return site


def test_pool_counts_once_for_all_nodes(site):
    site.report("b", vms={})

    assert [site.admits("a", 60), site.admits("b", 41), site.admits("b", 40)] == [True, False, True]
    fleet_setup.assert_exact(site.db)


def test_other_pool_is_refused_until_its_settings_are_right(site):
    for name, fields, cause in [
        ("vms", {"identity": "two/1/id"}, "the Ceph cluster one on node a, but this pool has the Ceph cluster two"),
        ("vms", {"identity": "one/2/id"}, "the pool id 2"),
        ("vms", {"identity": "one/1/other"}, "the CEPH_FLEET_ID other"),
        ("vms", {"identity": ""}, "this pool has a folder"),
        ("vms", {"storage": "other"}, "the same Ceph pool as pool vms with storage ceph on node a"),
        ("fast", {}, "the same Ceph pool"),
        ("fast", NEIGHBOUR, "shares OSDs"),
        ("fast", NEIGHBOUR | DECLARED, "shares OSDs"),
    ]:
        for _ in range(2):
            assert cause in site.report("b", **{name: fields})[name]
        assert (site.report("a", vms={}), site.limits()) == ({}, [100, 0])

    assert (site.report("b", vms={}), site.limits()) == ({}, [100, 100])


def test_name_of_a_shared_folder_is_refused(site):
    site.report("a", vms={"identity": ""})

    assert "has a folder on node a" in site.report("b", vms={})["vms"]


def test_name_stays_taken_while_its_pool_is_offline_but_not_after_its_node_is_removed(site):
    site.report("a", vms={"offline": "it hangs", "identity": ""})
    assert site.report("b", vms={"identity": "two/1/id"})

    samples.remove_node(site.db, "a", by=FLEET)
    assert not site.report("b", vms={"identity": "two/1/id"})


@pytest.mark.parametrize("has_disks", [False, True])
def test_all_nodes_can_change_their_cluster_only_without_disks(site, has_disks):
    site.report("b", vms={})
    if has_disks:
        assert site.admits("b", 1)

    refusals = [bool(site.report(node, vms={"identity": "two/1/id"})) for node in "aba"]

    assert refusals == [True, has_disks, has_disks]


def test_pools_on_the_same_osds_need_totals(site):
    assert site.report("a", fast=NEIGHBOUR, vms={}).keys() == {"fast"}
    assert site.report("a", fast=NEIGHBOUR | {"devices": "4"}, vms={}) == {}
    assert site.report("a", fast=NEIGHBOUR, vms={}).keys() == {"fast"}
    assert site.report("a", fast=NEIGHBOUR | DECLARED, vms=DECLARED) == {}
    assert site.report("b", vms={}).keys() == {"vms"}


def test_second_of_two_first_samples_sees_the_first(maria):
    ids = Site(maria).ids

    def report(name):
        metrics = {"storage_pools": {"vms": asdict(replace(POOL, identity=f"{name}/1/id"))}}
        samples.publish(maria, [SampleIn(name, metrics)], config)

    config = placement_setup.context(maria).configuration()
    with ThreadPoolExecutor() as threads:
        list(threads.map(report, ids))

    assert len(pool_identities.ACCEPTED.all(maria, node_id=0)) == 1


def test_free_space_brakes_overcommit(db):
    site = Site(db, disk_overcommit_ratio="3")
    site.report("a", vms={})
    assert site.admits("a", 100)

    site.report("a", vms={"free_gb": 30, "reservation_gb": 10})
    assert [site.admits("a", 21), site.admits("a", 20)] == [False, True]

    assert site.report("a", vms={"is_full": True}) == {}
    assert not site.admits("a", 1)


@pytest.mark.parametrize("placement", [{}, {"node": "a"}])
def test_nearly_full_pool_takes_no_new_disk_and_says_so(site, placement):
    assert site.admits("a", 10)
    site.report("a", vms={"is_nearly_full": True})

    body = {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "pool": "vms", "placement": placement}
    assert "nearly full" in placement_setup.create(site.context(), body).detail
    site.report("a", vms={})
    assert site.admits("a", 1)


@pytest.mark.parametrize(("rival_gb", "fits"), [(70, True), (71, False)])
def test_guard_of_a_batch_holds_each_node_to_its_own_total(site, rival_gb, fits):
    """The rival's charge comes after the batch has read the counter."""
    site.report("b", vms={"total_gb": 200, "free_gb": 200})
    need = Need("pool/vms", 30)

    def take(conn):
        stocks = holdings.LockedStocks(conn, [(node_id, need) for node_id in site.ids.values()], defers=True)
        for node_id in site.ids.values():
            assert stocks.take(node_id, "", stocks.of_node(node_id).fit([need]), Counter(), guarded=True)
        holdings.TAKE_ANYWAY.run(conn, node_id=NO_NODE, name=POOL.counter, part="", amount=rival_gb)
        with nullcontext() if fits else pytest.raises(GuardRefused):
            stocks.flush()

    site.db.unit(take)
