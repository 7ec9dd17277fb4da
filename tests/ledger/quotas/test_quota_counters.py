"""The counters of a quota are verified and corrected, and its row ends with its namespace."""

from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from tests.support.ledger import fleet_setup
from tests.support.ledger.quota_setup import set_quota, used


def test_wrong_counters_are_found_and_corrected(db):
    node_id = fleet_setup.node(db, cpus=8)
    set_quota(db, cpus=8)
    for cpus in (2, 2, 3):
        fleet_setup.admitted(db, fleet_setup.ask(node_id, cpus=cpus))
    fleet_setup.execute(db, "UPDATE namespace_quotas SET used_cpus = 1, used_resources = :held", held='{"gpus": 1}')

    assert {(found.figure, found.recomputed) for found in verify(db).differences} == {
        ("used_cpus", 7),
        ("used_gpus", 0),
    }
    reconcile(db, leases.acquire(db, "reconciler", "test", 60), fleet_setup.PLAIN)

    assert (used(db, "cpus"), used(db, "gpus")) == (7, 0)


def test_quota_goes_with_its_namespace(db):
    set_quota(db, "shop", cpus=1)

    namespaces.delete(db, "shop", by=FLEET)
    assert fleet_setup.rows(db, "SELECT namespace FROM namespace_quotas") == []
