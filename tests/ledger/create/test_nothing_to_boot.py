"""A create without an image warns if its node runs real guests."""

from fleet.ledger.nodes import node_registry
from fleet.model.request import InstanceRequest
from fleet.services.explaining.explain import explain
from fleet.services.operations.new_instance import replayed
from fleet.services.scheduling.nothing_to_boot import WARNING
from tests.support.fleet_setup import NAMESPACE
from tests.support.placement_setup import context, created, node, process
from tests.support.update_setup import on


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
