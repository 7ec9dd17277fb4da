"""The ranking of a stored decision agrees with its summary."""

from fleet.ledger.nodes import node_registry
from fleet.services.explaining import decisions
from tests.support.ledger import fleet_setup
from tests.support.services.placement_setup import context, created, node, process
from tests.support.services.rescue_setup import rescue_image


def test_simulated_nodes_that_would_not_boot_the_image_are_left_out(db):
    for name in ("real", "sim-1", "sim-2"):
        node(db, context(db), name, blobs_free_gb=1000)
    fleet_setup.execute(db, "UPDATE nodes SET backend = 'simulated' WHERE name <> 'real'")
    node_registry.report_worker(db, "real", {"version": "libvirt 9.0", "networks": ["lan"]})
    rescue_image(db, "tools", arch="amd64")
    ctx = process(db)
    made = created(ctx, {"cpus": 1, "memory_mb": 64, "disk_gb": 2, "image": "tools"})

    record = decisions.record(ctx, decisions.get(ctx, made.decision_id, None))

    assert record["summary"].startswith("real is the only one of 3 nodes that fits")
    assert (record["ranked"], record["ranked_total"]) == (["real"], 1)
