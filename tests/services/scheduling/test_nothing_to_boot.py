"""A create warns if it has no image on a real node, or lands on a simulated node of the trial."""

from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.nodes.features import Feature
from fleet.model.nodes.trial_node import NO_REAL_GUEST, TRIAL_LABELS
from fleet.model.request import InstanceRequest
from fleet.services.explaining.explain import explain
from fleet.services.operations.creation.new_instance import replayed
from fleet.services.scheduling.nothing_to_boot import WARNING
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.services.placement_setup import context, created, node, process
from tests.support.services.update_setup import on


def test_create_its_retry_and_its_dry_run_warn_only_of_a_real_guest(db):
    for name in ("real", "simulated"):
        node(db, context(db), name)
    node_registry.report_worker(db, "real", {"version": "libvirt 9.0", "networks": ["lan"]})
    ctx = process(db)

    for fields, expected in ((on("real"), (WARNING,)), (on("real") | {"external": True}, ()), (on("simulated"), ())):
        body = {"cpus": 1, "memory_mb": 64, **fields}
        made = created(ctx, body)
        assert made.warnings == expected
        assert replayed(ctx, made.kept()).warnings == expected
        assert explain(ctx, NAMESPACE, InstanceRequest.model_validate(body)).warnings == expected


def test_create_and_its_dry_run_warn_of_a_simulated_node_of_the_trial(db):
    for name in ("real", "simulated"):
        node(db, context(db), name)
    node_registry.report_worker(db, "real", {"version": "libvirt 9.0", "networks": ["lan"]})
    node_registry.update(db, "simulated", {"backend": "simulated", "labels": TRIAL_LABELS}, by=FLEET)
    ctx = process(db)
    unknown = "no image is called 'debian-12', so no real node can boot it; see `fleet image list`"

    for fields, expected in (
        (on("simulated"), {NO_REAL_GUEST}),
        ({"image": "debian-12"}, {NO_REAL_GUEST, unknown}),
        (on("simulated") | {"external": True}, set()),
    ):
        body = {"cpus": 1, "memory_mb": 64, **fields}
        assert set(created(ctx, body).warnings) == expected
        assert set(explain(ctx, NAMESPACE, InstanceRequest.model_validate(body)).warnings) == expected


def test_dry_run_of_an_import_passes_over_a_simulated_node(db):
    for name in ("real", "simulated"):
        node(db, context(db), name)
    node_registry.report_worker(db, "real", {"version": "libvirt 9.0", "networks": ["lan"], "features": list(Feature)})
    node_registry.update(db, "simulated", {"backend": "simulated", "labels": TRIAL_LABELS}, by=FLEET)
    ctx = process(db)
    body = {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "virtual_hardware": {"drives": True}}

    for stopped, expected in ((False, {"real", "simulated"}), (True, {"real"})):
        explanation = explain(ctx, NAMESPACE, InstanceRequest.model_validate(body | {"stopped": stopped}))
        assert set(explanation.decision.ranked) == expected
