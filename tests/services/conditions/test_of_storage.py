"""Pools and the snapshot store, from published samples."""

from dataclasses import asdict

import pytest

from fleet.ledger.records.snapshots import snapshot_hosts, snapshot_usage
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.conditions import of_storage
from tests.support.ledger.fleet_setup import execute
from tests.support.services.probed import probed, severities
from tests.support.services.sampled_nodes import put_into_maintenance, sample


def pools(**fields):
    figures = {"storage": "ceph", "identity": "cluster/1/fleet", "total_gb": 1000, "free_gb": 500, "foreign_gb": 0}
    return {"vms": asdict(PoolSample(**figures | fields))}


def test_default_pool_begins_and_ends_at_different_levels(db):
    seen = []
    for free_gb in (500, 150, 149, 199, 19, 39, 40, 200, 160):
        sample(db, "a", disk_total_gb=1000, disk_free_gb=free_gb)
        seen.append(severities(db, of_storage.pool_probe(db)).get("pool_filling:default:a"))

    assert seen == [None, None, "warning", "warning", "critical", "critical", "warning", None, None]


def test_shared_pool_is_one_condition_and_a_missing_node_has_no_say(db):
    for name in "abc":
        sample(db, name, storage="nfs", disk_total_gb=1000, disk_free_gb=100, storage_pools=pools(free_gb=100))
    assert severities(db, of_storage.pool_probe(db)).keys() == {"pool_filling:default@nfs", "pool_filling:vms@ceph"}

    execute(db, "UPDATE nodes SET state = 'missing' WHERE name = 'a'")
    for name in "bc":
        sample(db, name, storage="nfs", storage_pools=pools())
    assert probed(db, of_storage.pool_probe(db)) == {}


@pytest.mark.parametrize(
    ("flag", "severity", "word"), [("is_nearly_full", "warning", "nearfull"), ("is_full", "critical", "is full, so")]
)
def test_flag_of_ceph_counts_whatever_the_figures_say(db, flag, severity, word):
    sample(db, "a", storage_pools=pools(**{flag: True}), borrows_disks=True)

    (condition,) = probed(db, of_storage.pool_probe(db)).values()

    assert condition.severity == severity
    assert word in condition.sentence
    assert ("`ceph health detail`" in condition.next_step) == (flag == "is_full")


def test_offline_pool_names_its_nodes_and_has_not_become_emptier(db):
    for name in "ab":
        sample(db, name, storage_pools=pools(free_gb=100))
    probed(db, of_storage.pool_probe(db))
    offline = pools(offline="no answer", total_gb=None, free_gb=None)
    sample(db, "a", storage_pools=offline)
    sample(db, "b", storage_pools=offline, storage_offline="not mounted")

    found = probed(db, of_storage.pool_probe(db))

    assert found.keys() == {"pool_offline:vms@ceph", "pool_filling:vms@ceph", "pool_offline:default:b"}
    assert found["pool_offline:vms@ceph"].sentence.startswith("Pool vms is offline on a, b,")


def test_offline_pool_is_planned_only_on_nodes_in_maintenance(db):
    sample(db, "a", storage_pools=pools(offline="no answer"))
    put_into_maintenance(db, "a")
    assert probed(db, of_storage.pool_probe(db))["pool_offline:vms@ceph"].is_planned

    sample(db, "b", storage_pools=pools(offline="no answer"))
    assert not probed(db, of_storage.pool_probe(db))["pool_offline:vms@ceph"].is_planned


def test_borrowed_disk_counts_only_when_it_is_full(db):
    sample(db, "a", disk_total_gb=1000, disk_free_gb=50, borrows_disks=True)
    sample(db, "b", disk_total_gb=1000, disk_free_gb=0, borrows_disks=True)

    assert severities(db, of_storage.pool_probe(db)) == {"pool_filling:default:b": "critical"}


def test_snapshot_store_is_its_snapshots_and_the_room_for_more(db, monkeypatch):
    probe = of_storage.store_probe(db)
    snapshot_hosts.announce(db, "marker", "a", 0)
    assert probed(db, probe) == {}  # it is not in use

    monkeypatch.setattr(snapshot_usage, "bytes_by_namespace", lambda _db: {"one": 500, "other": 400})
    assert severities(db, probe) == {"snapshot_store_filling": "critical"}
    snapshot_hosts.announce(db, "marker", "a", 100)
    assert severities(db, probe) == {"snapshot_store_filling": "warning"}
    execute(db, "UPDATE snapshot_hosts SET seen_at = 0")
    assert severities(db, probe) == {"snapshot_store_filling": "warning"}
    snapshot_hosts.announce(db, "marker", "a", 300)
    assert probed(db, probe) == {}
