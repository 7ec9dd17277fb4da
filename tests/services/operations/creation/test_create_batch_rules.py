"""Creates with rules, labels and GPUs in a batch: what each sees of the earlier ones, and what one costs the others."""

from dataclasses import replace

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import admission
from fleet.ledger.capacity.locked_neighbours import BREAKS, BROKEN
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Postponed, SurvivalProof
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.instances.update import InstanceUpdate
from fleet.model.request import InstanceRequest
from fleet.services.base import batch_neighbours, neighbours, view_cache
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.new_instance import prepare
from fleet.services.scheduling.decided import decide
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.services import placement_setup, reschedule_setup
from tests.support.services.placement_setup import created, overtaken, process
from tests.support.services.reschedule_setup import assert_replays, choose_destination, event_of, running
from tests.support.services.rule_setup import apart

RACKS = {"a": "r1", "b": "r1", "c": "r2", "d": "r2"}
NOISY = {"tags": {"role": "noisy"}}
SHY = {"name": "shy", "placement_rules": apart("noisy")["placement_rules"]}
NEEDS_CACHE = {"affinity": {"require_with_tag": ["role=cache"]}}
CACHE = {"tags": {"role": "cache"}}


@pytest.fixture(autouse=True)
def independent_of_speed(monkeypatch):
    monkeypatch.setattr(view_cache, "QUICK_SECONDS", 0.0)


def fleet(db, **config):
    """Without a rule, every create goes to the same node."""
    ctx = placement_setup.context(db, scheduler_target_load="0", placement_strategy="binpack", **config)
    return ctx, {name: placement_setup.node(db, ctx, name, {"rack": rack}) for name, rack in RACKS.items()}


def batch(ctx, *bodies):
    requests = [InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **body}) for body in bodies]
    return create_batch(ctx, [WaitingCreate(request.namespace or NAMESPACE, request, by=FLEET) for request in requests])


def on(node, body=()):
    return {**dict(body), "placement": {"node": node}}


def nodes_of(results):
    """None for a create that continues alone."""
    return [result.node if isinstance(result, Created) else None for result in results]


def assert_all_replay(ctx, results):
    for result in results:
        if isinstance(result, Created):
            assert_replays(ctx, result.decision_id)
    fleet_setup.assert_exact(ctx.database)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (apart("db"), ["a", "b", "c", "d", None]),
        (apart("db", within="rack"), ["a", "c", None, None, None]),
        ({"tags": ["db"], "affinity": {"require_without_tag": ["db"]}}, ["a", "b", "c", "d", None]),
        ({"tags": ["db"], "affinity": {"prefer_without_tag": ["db"]}}, ["a", "b", "c", "d", "a"]),
        ({"placement": {"labels": {"rack": "r2"}}}, ["c"] * 5),
    ],
)
def test_each_create_sees_the_tags_of_the_earlier_ones_and_replays(db, body, expected):
    ctx, _ = fleet(db)

    results = batch(ctx, *[body] * 5)

    assert nodes_of(results) == expected
    assert_all_replay(ctx, results)


def test_tags_of_another_namespace_in_the_batch_do_not_count(db):
    ctx, _ = fleet(db)
    fleet_setup.claim(db, namespace="other", limit=(10, 4096, 100))

    assert nodes_of(batch(ctx, apart("db"), {**apart("db"), "namespace": "other"}, apart("db"))) == ["a", "a", "b"]


def test_enforced_create_respects_the_rules_of_earlier_and_committed_instances(db):
    ctx, _ = fleet(db, enforce_neighbour_rules="true")
    created(ctx, on("a", SHY))

    results = batch(ctx, on("b", SHY | {"name": "shy-2"}), NOISY, {})

    assert nodes_of(results) == ["b", "c", "a"]
    assert_all_replay(ctx, results)


@pytest.mark.matrix
@pytest.mark.parametrize(("within", "node"), [(None, "a"), ("rack", "b")])
def test_create_that_breaks_a_rule_of_an_earlier_one_warns_and_records_it_on_both(db, within, node):
    ctx, _ = fleet(db)
    shy = {**SHY, "placement_rules": apart("noisy", within=within)["placement_rules"]}

    watcher, cause, far = batch(ctx, on("a", shy), on(node, NOISY), on("c", NOISY))

    assert cause.warnings == ("by arriving, it breaks a rule of instance shy: placement_rules[0]",)
    assert watcher.warnings == far.warnings == ()
    assert event_of(db, cause.uuid, BREAKS)["instance"] == watcher.uuid
    assert event_of(db, watcher.uuid, BROKEN)["instance"] == cause.uuid


def create_beside(ctx):
    return lambda: created(process(ctx.database), on("b", CACHE))


def tag_beside(ctx):
    other = running(ctx, on("b"))
    return lambda: update_instance(process(ctx.database), other.uuid, NAMESPACE, InstanceUpdate(**CACHE), by="test")


def move_beside(ctx):
    other = running(ctx, on("c", CACHE))
    return lambda: reschedule_setup.chosen(choose_destination(process(ctx.database), other.uuid, node="b"))


def relabel_beside(ctx):
    created(ctx, on("c", CACHE))
    return lambda: node_registry.update(ctx.database, "c", {"labels": {"rack": "r1"}}, by=FLEET)


@pytest.mark.matrix
@pytest.mark.parametrize("prepare", [create_beside, tag_beside, move_beside, relabel_beside])
def test_change_after_the_decision_costs_only_the_create_whose_rule_it_breaks(db, prepare):
    ctx, _ = fleet(db)
    avoids_cache = {"placement_rules": apart("cache", within="rack")["placement_rules"]}

    results = batch(overtaken(ctx, prepare(ctx)), on("a"), on("a", avoids_cache), on("a", apart("db", within="rack")))

    assert nodes_of(results) == ["a", None, "a"]
    assert_all_replay(ctx, results)


def test_rule_that_is_added_after_the_decision_costs_only_the_create_that_breaks_it(db):
    ctx, _ = fleet(db, enforce_neighbour_rules="true")
    other = running(ctx, on("b"))
    wanted = InstanceUpdate(placement_rules=apart("noisy", within="rack")["placement_rules"])
    racing = overtaken(ctx, lambda: update_instance(process(db), other.uuid, NAMESPACE, wanted, by="test"))

    assert nodes_of(batch(racing, on("a", NOISY), on("a", CACHE), on("c", NOISY))) == [None, "a", "c"]


def test_required_neighbour_that_is_deleted_after_the_decision_is_missed(db):
    ctx, _ = fleet(db)
    cache = created(ctx, CACHE)

    results = batch(overtaken(ctx, lambda: fleet_setup.delete(db, cache.uuid)), NEEDS_CACHE, {})

    assert nodes_of(results) == [None, "a"]


def test_create_that_is_left_out_is_no_neighbour_of_the_later_ones(db):
    ctx, _ = fleet(db)
    in_rack = {**CACHE, "placement": {"labels": {"rack": "r1"}}}
    racing = overtaken(ctx, lambda: node_registry.update(db, "a", {"labels": {"rack": "r9"}}, by=FLEET))

    results = batch(racing, in_rack, NEEDS_CACHE, {})

    assert nodes_of(results) == [None, None, "a"]
    assert_all_replay(ctx, results)
    assert [result().node for result in results[:2]] == ["b", "b"]


def test_locked_node_of_a_group_costs_only_the_creates_in_that_group(maria):
    ctx, ids = fleet(maria)
    with maria.engine.connect() as holder:
        holder.exec_driver_sql(f"SELECT 1 FROM scheduler_node_capacity WHERE node_id = {ids['b']} FOR UPDATE")

        results = batch(
            ctx, on("a", apart("x", within="rack")), on("a", apart("y")), on("c", apart("z", within="rack"))
        )

    assert nodes_of(results) == [None, "a", "c"]
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("within", [None, "rack"])
def test_round_trips_do_not_grow_with_the_batch(maria, injector, within):
    ctx, _ = fleet(maria)

    def round_trips(groups):
        """Each group has a member, and so a watcher, already."""
        for group in groups:
            created(ctx, on("a", apart(group, within=within)))
        with injector.at(None):
            racing = overtaken(ctx, injector.steps.clear)
            assert None not in nodes_of(batch(racing, *(apart(group, within=within) for group in groups)))
        return sum(step != "next_result" for step in injector.steps)

    assert round_trips("pq") == round_trips("rstuvwxyz") <= (10 if within else 6)


@pytest.mark.matrix
@pytest.mark.parametrize("kind", gpu_setup.KINDS)
def test_each_create_sees_the_gpus_of_the_earlier_ones_and_replays(db, kind):
    ctx = placement_setup.context(db, scheduler_target_load="0", placement_strategy="binpack")
    for name in "ab":
        body = gpu_setup.node_with(db, name, kind, count=2)

    results = batch(ctx, body, {}, body, body, body, body)

    assert nodes_of(results) == ["a", "a", "a", "b", "b", None]
    assert_all_replay(ctx, results)


@pytest.mark.parametrize("kind", ["cards", "counted slices"])
def test_gpu_that_is_taken_after_the_decision_costs_only_one_create(db, kind):
    ctx = placement_setup.context(db, scheduler_target_load="0")
    body = gpu_setup.node_with(db, "a", kind, count=2)

    results = batch(overtaken(ctx, lambda: created(process(db), body)), body, body, {})

    assert nodes_of(results) == ["a", None, "a"]
    assert_all_replay(ctx, results)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("module", "limit", "value", "body"),
    [
        (batch_neighbours, "BUDGET", 3, NEEDS_CACHE),
        (batch_neighbours, "STORED_BYTES_MAX", 170, NEEDS_CACHE),
        (neighbours, "CHEAP_ROWS_MAX", 3, NEEDS_CACHE),
        (batch_neighbours, "BATCH_TOPOLOGY_NODES_MAX", 1, apart("db", within="rack")),
    ],
)
def test_costly_rules_continue_alone_and_leave_other_tenants_their_batch(db, monkeypatch, module, limit, value, body):
    ctx, _ = fleet(db)
    fleet_setup.claim(db, namespace="other", limit=(10, 4096, 100))
    for _ in range(3):
        created(ctx, CACHE)
    monkeypatch.setattr(module, limit, value)
    cheap = {**apart("db"), "namespace": "other"}

    results = batch(ctx, body, cheap, {})
    (only,) = batch(ctx, body)

    assert nodes_of([*results, only]) == [None, "a", "a", None]
    assert isinstance(results[0](), Created)


@pytest.mark.matrix
@pytest.mark.parametrize("is_in_any_of", [False, True])
def test_create_whose_watcher_looks_at_a_large_group_continues_alone(db, monkeypatch, is_in_any_of):
    ctx, _ = fleet(db)
    rules = apart("noisy", within="rack")["placement_rules"]
    if is_in_any_of:
        rules = [{"any_of": SHY["placement_rules"] + apart("db", within="rack")["placement_rules"]}]
    created(ctx, on("a", {"placement_rules": rules}))
    monkeypatch.setattr(admission, "BATCH_TOPOLOGY_NODES_MAX", 0)

    assert nodes_of(batch(ctx, NOISY, CACHE, {})) == [None, "a", "a"]


def test_batch_does_not_wait_for_a_long_read_of_neighbours(db):
    ctx, _ = fleet(db)

    with ctx.neighbours.of(NAMESPACE)._lock:
        assert nodes_of(batch(ctx, apart("db"), {}, {})) == [None, "a", "a"]


@pytest.mark.matrix
@pytest.mark.parametrize("is_tight", [False, True])
def test_tight_survival_proof_does_not_outlive_a_tagged_create_that_is_left_out(db, is_tight):
    ctx, ids = fleet(db)
    proof = SurvivalProof(seen=0, unseen_max=0, is_tight=is_tight)

    def plan_of(body):
        new = prepare(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **body), by=FLEET)
        plan = new.plan(decide(ctx, new.applicant, ctx.views.view()).first_candidate())
        return replace(plan, guards=replace(plan.guards, keep_reserve=True, proof=proof))

    plans = [plan_of(on("a")), plan_of({**CACHE, "placement": {"labels": {"rack": "r2"}}})]
    node_registry.update(db, "c", {"labels": {}}, by=FLEET)

    assert apply(db, plans) == [Postponed() if is_tight else Admitted(ids["a"]), Postponed()]
