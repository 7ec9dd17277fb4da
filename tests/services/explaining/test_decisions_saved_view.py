"""A saved cluster view gives the same decisions as the service, rules included; saved instances match their charges."""

from __future__ import annotations

from fleet.ledger.db.database import Database
from fleet.model.capacity.admission import Admitted
from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.pipeline import decide
from fleet.services.explaining.decisions import with_instances
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup
from tests.support.services.placement_setup import create, created, refused
from tests.support.services.rule_setup import apart


def test_saved_view_decides_by_rules_as_service_does(db: Database) -> None:
    ctx = placement_setup.context(db)
    for name in ("a", "b"):
        placement_setup.node(db, ctx, name, {"rack": name})
    first = created(ctx, apart("db"))
    request = parse_placement_request({"cpus": 1, "memory_mb": 64, **apart("db"), "namespace": fleet_setup.NAMESPACE})

    one_left = ClusterView.from_json(with_instances(db, ctx.views.peek()).to_json())
    assert decide(request, one_left, 1).ranked == tuple({"a", "b"} - {first.node})

    created(ctx, apart("db"))
    none_left = ClusterView.from_json(with_instances(db, ctx.views.peek()).to_json())
    assert decide(request, none_left, 1).code == refused(create(ctx, apart("db"))).code == "affinity_unsatisfied"


def test_saved_instance_matches_its_charge(db: Database) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a", {})
    made = created(ctx, apart("db"))

    (saved,) = with_instances(db, ctx.views.peek()).to_json()["instances"]

    assert (saved["uuid"], saved["node"], saved["draft"]) == (made.uuid, "a", True)
    assert saved["tags"] == {"role": "db"}
    assert 0 <= saved["charge_age_seconds"] < 60


def test_reschedule_starts_from_saved_instance(db: Database) -> None:
    ctx = placement_setup.context(db)
    node_id = placement_setup.node(db, ctx, "a", {})
    made = created(ctx, {"sleep_after_idle_seconds": 60})
    assert fleet_setup.settle(db, made.uuid)
    grown = fleet_setup.ask(node_id, instance_uuid=made.uuid, memory_mb=64 + 32, sleepy=True)
    assert isinstance(fleet_setup.grow(db, grown), Admitted)
    body = {"cpus": 1, "memory_mb": 64, "namespace": fleet_setup.NAMESPACE, "reason": "resize", "instance": made.uuid}
    fleet = ctx.views.peek()

    seen = ctx.neighbours.seen(fleet.frame, parse_placement_request(body))
    saved = with_instances(db, fleet).frame.instances

    assert seen is not None
    assert seen.get(made.uuid) == saved.get(made.uuid)
    found = seen.get(made.uuid)
    assert found is not None
    assert (found.grown_memory_mb, found.sleepy, found.draft) == (32, True, False)
