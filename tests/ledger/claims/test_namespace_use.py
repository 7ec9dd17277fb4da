"""A list shows the reconciler's sums for large namespaces while they are recent, and exact sums otherwise."""

from fleet.ledger.claims import namespace_use
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane.leases import LeaderLease
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute

CHARGE = """
    INSERT INTO charges (instance_uuid, role, node_id, namespace, cpus, placed_at)
    VALUES (:uuid, 'primary', 1, :namespace, 1, 0)
"""


def test_only_large_namespaces_lag(db: Database, lease: LeaderLease) -> None:
    for number, namespace in enumerate(["small", *["large"] * 101]):
        execute(db, CHARGE, uuid=str(number), namespace=namespace)
    with time_travel.still(db) as stored_at_us:
        namespace_use.store_large(db, lease)
    execute(db, "UPDATE charges SET cpus = 2")

    def cpus_after(seconds: int) -> dict[str, int]:
        with time_travel.still(db, stored_at_us + seconds * 1_000_000):
            return {name: used.cpus for name, used in namespace_use.recent(db, ["small", "large", "empty"]).items()}

    assert cpus_after(60) == {"small": 2, "large": 101}
    assert cpus_after(61) == {"small": 2, "large": 202}
