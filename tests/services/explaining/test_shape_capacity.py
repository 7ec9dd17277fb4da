"""Capacity queries on a real ledger: the reported count equals the admitted count."""

from __future__ import annotations

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import samples
from fleet.model.access.actor import FLEET
from fleet.model.nodes.node import Scheduling
from fleet.model.request import InstanceRequest
from fleet.services.base.context import Context
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.creation.create import Created
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup

MORE_THAN_FIT = 40


def shape(**changes: int) -> InstanceRequest:
    return InstanceRequest.model_validate({"cpus": 2, "memory_mb": 256, "disk_gb": 3, **changes})


def admitted(ctx: Context, asked: InstanceRequest) -> tuple[int, str]:
    """Create until refused; return the number admitted and the refusal code.

    Each create sees the previous one. Otherwise, in the few milliseconds for which counters are cached, measured
    headroom (which the guard does not check) could be allocated twice.
    """
    body = asked.model_dump(exclude_defaults=True)
    for count in range(MORE_THAN_FIT):
        ctx.views.refresh()
        outcome = placement_setup.create(ctx, body)
        if not isinstance(outcome, Created):
            return count, outcome.code
    raise AssertionError("nothing was refused")


def test_count_equals_admissions_on_nodes_of_different_sizes(db: Database) -> None:
    ctx = placement_setup.context(db, ram_overcommit_ratio="1.5", instance_overhead_mb="64")
    placement_setup.node(db, ctx, "wide", cpus=9)
    placement_setup.node(db, ctx, "tall", memory_mb=1500)
    placement_setup.node(db, ctx, "deep", disk_gb=10)
    placement_setup.node(db, ctx, "few", max_instances=2)
    placement_setup.node(db, ctx, "closed")
    samples.set_scheduling(db, "closed", Scheduling.CORDONED, by=FLEET)

    found = capacity(ctx, fleet_setup.NAMESPACE, shape())
    by_name = {item["node"]: (item["fits"], item["binds"]) for item in found.nodes(0, 10)}

    assert by_name == {
        "wide": (4, "cpus"),
        "tall": (6, "memory_mb"),  # the last still sees 1500 - ceil(5 * 320 / 1.5) >= 320
        "deep": (3, "disk_gb"),
        "few": (2, "instances"),
        "closed": (0, "scheduling_state"),
    }
    assert admitted(ctx, shape()) == (found.summary()["fits"], "out_of_capacity")
    assert capacity(ctx, fleet_setup.NAMESPACE, shape()).summary()["fits"] == 0


def test_empty_fleet_has_no_capacity(db: Database) -> None:
    found = capacity(placement_setup.context(db), fleet_setup.NAMESPACE, shape())

    assert (found.summary()["fits"], found.summary()["binds"], list(found.nodes(0, 10))) == (0, None, [])


def test_claim_bounds_count_only_where_it_is_enforced(db: Database) -> None:
    ctx = placement_setup.context(db, claim_enforcement="hard")
    placement_setup.node(db, ctx, "n1", cpus=20)
    fleet_setup.claim(db, limit=(7, 10_000, 1000), used=(0, 0, 0))
    lenient = placement_setup.process(db)

    found = capacity(ctx, fleet_setup.NAMESPACE, shape())

    assert (found.summary()["fits"], found.summary()["binds"], found.summary()["on_nodes"]) == (3, "claim cpus", 10)
    assert found.summary()["charged_to"] == {"payer": "claim", "fits": 3, "binds": "cpus"}
    assert admitted(ctx, shape()) == (3, "claim_exceeded")
    assert capacity(lenient, "others", shape()).charged_to["payer"] == "cluster"


def test_advisory_claim_bounds_nothing(db: Database) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "n1", cpus=20)
    fleet_setup.claim(db, limit=(7, 10_000, 1000))

    found = capacity(ctx, fleet_setup.NAMESPACE, shape())

    assert (found.summary()["fits"], found.summary()["binds"], found.charged_to["fits"]) == (10, "cpus", None)
    assert admitted(ctx, shape()) == (10, "out_of_capacity")


def test_count_excludes_capacity_claimed_by_others(db: Database) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "n1", cpus=20)
    fleet_setup.claim(db, limit=(13, 10_000, 500), namespace="others")

    found = capacity(ctx, fleet_setup.NAMESPACE, shape())

    assert (found.summary()["fits"], found.summary()["binds"]) == (3, "cluster cpus")
    assert admitted(ctx, shape()) == (3, "out_of_capacity")
