"""Which node a create gets, and what its stored decision says."""

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.history import decisions
from fleet.model.access.actor import FLEET
from fleet.placement.formats.record import encode_decision
from fleet.services.explaining.decisions import replay
from fleet.services.operations.creation.new_instance import AWAITS_WORKER
from tests.support.ledger import fleet_setup
from tests.support.services.placement_setup import context, created, node, overtaken, process, walk_of


def test_summary_names_chosen_node(db):
    ctx = context(db, placement_strategy="binpack", scheduler_target_load="0")
    node(db, ctx, "small", cpus=1)
    node(db, ctx, "large", cpus=4)

    made = created(overtaken(ctx, lambda: created(process(db))))

    summary = decisions.get(db, made.decision_id).summary
    assert summary.startswith("large is choice 2 of the 2 nodes that fit; the earlier ones were passed over")
    assert "leaves 3 vCPUs" in summary


def test_decision_stores_only_affinity_of_metadata(db):
    ctx = context(db)
    node(db, ctx, "a")
    affinity = {"affinity": {"prefer_with_tag": ["web"]}}

    for given, stored in (({"note": "x"}, None), ({"note": "x", **affinity}, affinity)):
        row = decisions.get(db, created(ctx, metadata=given).decision_id)

        assert row.request.get("metadata") == stored
        assert encode_decision(replay(db, row)) == row.record


def test_libvirt_node_without_worker_is_last_resort(db):
    ctx = context(db, placement_strategy="spread")
    for name, cpus in (("served", 1), ("unserved", 100)):
        node(db, ctx, name, cpus=cpus)
        node_registry.update(db, name, {"backend": "libvirt"}, by=FLEET)
    node_registry.report_worker(db, "served", {"networks": ["lan"]})

    assert created(ctx, external=True).node == "unserved"
    made = created(ctx)
    assert made.node == "served"
    assert walk_of(db, made.decision_id) == [{"outcome": "no_worker", "nodes": 1, "first": "unserved"}]
    assert not fleet_setup.events_of(db, AWAITS_WORKER)

    assert created(ctx).node == "unserved"
    assert len(fleet_setup.events_of(db, AWAITS_WORKER)) == 1


def test_older_node_gets_reservations_of_evaluating_process(db):
    own = {"NODE_CPU_RESERVATION_THREADS": "6", "NODE_RAM_RESERVATION_GB": "8", "NODE_DISK_RESERVATION_GB": "50"}
    context(db)
    settings = load_settings(None, {f"FLEET_{name}": value for name, value in own.items()})
    ctx = bootstrap.with_parts(settings, db, lambda _wake: None, {})
    node(db, ctx, "old", cpu_threads=16, cpu_schedulable=None, memory_reserved_mb=None, disk_reservation_gb=None)

    frame = ctx.views.peek().frame

    assert (frame.schedulable[0], frame.sample.memory_reserved[0], frame.sample.disk_reserved[0]) == (10, 8192, 50)
    assert frame.limits[0][0] == 10
