"""Under the locks, a batch admits and warns exactly as if a naive judge had taken its creates one after another."""

from contextlib import closing
from dataclasses import replace
from itertools import count

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.request import InstanceRequest
from fleet.placement.rules import Constraints
from fleet.services.operations.creation.new_instance import prepare
from fleet.services.scheduling.decided import decide
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger import fleet_setup
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup

NODES = {
    "a": {"rack": "r1", "zone": "z1"},
    "b": {"rack": "r1", "zone": "z1"},
    "c": {"rack": "r2", "zone": "z1"},
    "d": {"zone": "z2"},
}
TAGS = st.dictionaries(st.sampled_from(["role", "app"]), st.sampled_from(["x", "y"]), min_size=1)
OPERATORS = st.sampled_from(["has_not", "has_not", "has_not", "has"])
LEAVES = st.fixed_dictionaries(
    {"resource": st.just("virtual_machine"), "operator": OPERATORS, "tags": TAGS},
    optional={"within": st.sampled_from(["rack", "zone"])},
)
IN_RACK = st.just({"resource": "metal_server", "operator": "has", "tags": {"rack": "r1"}})
RULES = LEAVES | st.fixed_dictionaries({"any_of": st.lists(LEAVES | IN_RACK, min_size=2, max_size=2)})
CREATES = st.fixed_dictionaries(
    {"node": st.sampled_from(sorted(NODES)), "tags": TAGS | st.just({}), "rules": st.lists(RULES, max_size=2)}
)


def holds(rule, own, others):
    if "any_of" in rule:
        return any(holds(inner, own, others) for inner in rule["any_of"])
    labels = NODES[own["node"]]
    if rule["resource"] == "metal_server":
        return rule["tags"].items() <= labels.items()
    within = rule.get("within")
    if within and within not in labels:
        return False
    near = {name for name, theirs in NODES.items() if theirs.get(within) == labels[within]} if within else {own["node"]}
    is_there = any(other["node"] in near and rule["tags"].items() <= other["tags"].items() for other in others)
    return is_there == (rule["operator"] == "has")


def broken_by(new, placed):
    found = set()
    for uuid, watcher in placed.items():
        others = [other for name, other in placed.items() if name != uuid]
        for position, rule in enumerate(watcher["rules"]):
            if holds(rule, watcher, others) and not holds(rule, watcher, [*others, new]):
                found.add((uuid, f"placement_rules[{position}]"))
    return found


def blind_plan(ctx, namespace, create, *, is_enforced):
    """The plan of a decision that has seen no neighbour."""
    body = {"cpus": 1, "memory_mb": 1, "tags": create["tags"], "placement": {"node": create["node"]}}
    new = prepare(ctx, namespace, InstanceRequest.model_validate(body), by=FLEET)
    plan = new.plan(decide(ctx, new.applicant, ctx.views.view()).first_candidate())
    request = InstanceRequest.model_validate({**body, "name": new.uuid, "placement_rules": create["rules"]})
    arrival = plan.charge.arrival and replace(plan.charge.arrival, may_break=not is_enforced)
    return replace(
        plan,
        charge=replace(plan.charge, arrival=arrival),
        guards=replace(plan.guards, rules=Constraints.of(request, ())),
        instance=replace(plan.instance, request=request),
    )


@pytest.fixture
def db(sqlite_url):
    with closing(Database(sqlite_url)) as database:
        migrate_quickly(database)
        yield database


@pytest.mark.timeout(sized(300, soak=900))  # as long as the nodes' only samples stay fresh
def test_batches_admit_and_warn_like_single_creates(db):
    ctx = placement_setup.context(db, scheduler_target_load="0", node_metrics_max_age_seconds="900")
    for name, labels in NODES.items():
        placement_setup.node(db, ctx, name, labels, cpus=10**6)
    numbers = count()

    @settings(max_examples=sized(20, soak=2000), deadline=None, suppress_health_check=[HealthCheck.too_slow])
    @given(st.lists(st.lists(CREATES, min_size=1, max_size=6), min_size=2, max_size=3), st.booleans())
    def check(batches, is_enforced):
        namespace = f"tenant-{next(numbers)}"
        namespaces.ensure(db, namespace)
        placed = {}
        for creates in batches:
            plans = [blind_plan(ctx, namespace, create, is_enforced=is_enforced) for create in creates]
            for create, plan, outcome in zip(creates, plans, apply(db, plans), strict=True):
                breaks = broken_by(create, placed)
                fits = all(holds(rule, create, placed.values()) for rule in create["rules"])
                assert isinstance(outcome, Admitted) == (fits and not (is_enforced and breaks))
                if isinstance(outcome, Admitted):
                    assert {(broken.instance, broken.constraint) for broken in outcome.breaks} == breaks
                    placed[plan.charge.instance_uuid] = create

    check()
    fleet_setup.assert_exact(db)
