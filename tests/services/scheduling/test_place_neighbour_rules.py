"""What placements do about the constraints of other instances, and the check that lists broken ones."""

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import locked_neighbours
from fleet.ledger.capacity.locked_neighbours import BREAKS, BROKEN
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import AbortMove, Plan, SettleMove
from fleet.ledger.records import instances
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.request import InstanceRequest, Reason
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.monitoring.metrics import Gauges
from fleet.services.monitoring.rule_check import broken_constraints, store_count
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.scheduling import reschedule
from tests.support.api.views import scraped
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup, reschedule_setup, rule_setup
from tests.support.services.placement_setup import create, created, overtaken, refused
from tests.support.services.reschedule_setup import assert_replays, choose_destination, chosen, event_of, running

NOISY = {"name": "noisy", "tags": {"role": "noisy"}}
APART = {"resource": "virtual_machine", "operator": "has_not", "tags": NOISY["tags"]}
SHY = {"name": "shy", "placement_rules": [APART]}
WARNING = "by arriving, it breaks a rule of instance shy: placement_rules[0]"
CACHE = {"tags": {"role": "cache"}}
WITH_CACHE = {"resource": "virtual_machine", "operator": "has", **CACHE}
NEEDS_CACHE = {
    "tag": {"affinity": {"require_with_tag": ["role=cache"]}},
    "rule": {"placement_rules": [WITH_CACHE]},
    "rack": {"placement_rules": [{**WITH_CACHE, "within": "rack"}]},
}
RACKS = {"a": "r1", "b": "r2", "c": "r2", "d": "r3"}


def fleet_of(db, names, **config):
    ctx = placement_setup.context(db, **config)
    for name in names:
        placement_setup.node(db, ctx, name, {"rack": RACKS[name], "name": name}, cpus=2 if name == "a" else 100)
    return ctx


def on(ctx, node, body):
    """A running instance on that node, without a pin."""
    made = running(ctx, {**body, "placement": {"node": node}})
    unpin = "UPDATE instances SET request = JSON_REMOVE(request, '$.placement') WHERE uuid = :uuid"
    fleet_setup.execute(ctx.database, unpin, uuid=made.uuid)
    return made.uuid


def foreseen(ctx, uuid, reason=Reason.MIGRATE, node=None):
    forecast = Forecast(ctx)
    return forecast.move(*reschedule.move_request(ctx, uuid, reason, node=node)), forecast.warnings(uuid)


def broken(ctx):
    found = broken_constraints(ctx.database, ctx.configuration())
    return [(item.name, item.constraint, [other["name"] for other in item.neighbours]) for item in found]


def assert_both_have_an_event(db, cause, watcher):
    assert event_of(db, cause, BREAKS)["instance"] == watcher
    assert event_of(db, watcher, BROKEN)["instance"] == cause


@pytest.mark.matrix
@pytest.mark.parametrize("reason", [Reason.MIGRATE, Reason.EVACUATE, Reason.RESIZE])
def test_move_avoids_the_rack_of_a_watcher_and_replays(db, reason):
    ctx = fleet_of(db, "abcd")
    noisy = on(ctx, "a", NOISY)
    on(ctx, "b", {"placement_rules": [{**APART, "within": "rack"}]})
    on(ctx, "d", {"cpus": 60})  # so that the strategy prefers the others

    if reason is Reason.RESIZE:
        moved = chosen(reschedule_setup.resize(ctx, noisy, Amounts(3, 64, 0)))
    else:
        assert foreseen(ctx, noisy, reason) == ("d", ())
        moved = chosen(choose_destination(ctx, noisy, reason=reason))

    assert (moved.node, moved.warnings) == ("d", ())
    assert_replays(ctx, moved.decision_id)


def test_only_an_evacuation_or_a_named_destination_breaks_a_rule_for_lack_of_another_node(db):
    ctx = fleet_of(db, "ab")
    noisy = on(ctx, "a", NOISY)
    shy = on(ctx, "b", SHY)

    refusal = refused(choose_destination(ctx, noisy))
    assert (refusal.code, refusal.stage) == ("affinity_unsatisfied", "neighbour_rules")
    assert f"placement_rules[0] of {shy}" in refusal.detail
    assert "name-destination" in {change.get("action") for remedy in refusal.remedies() for change in remedy.change}
    assert_replays(ctx, refusal.decision_id)
    for how in ({"reason": Reason.EVACUATE}, {"node": "b"}):
        fleet_setup.execute(db, "DELETE FROM events")
        assert foreseen(ctx, noisy, **how) == ("b", (WARNING,))
        moved = chosen(choose_destination(ctx, noisy, **how))
        assert (moved.node, moved.warnings) == ("b", (WARNING,))
        assert_both_have_an_event(db, noisy, shy)
        assert_replays(ctx, moved.decision_id)
        assert fleet_setup.abort(db, noisy, "test")


def test_dry_run_gives_the_warnings_of_the_real_request_and_none_about_another_tenant(db):
    ctx = fleet_of(db, "ab")
    noisy = on(ctx, "a", NOISY)
    on(ctx, "b", SHY)
    body = {"cpus": 2, "memory_mb": 64, **NOISY, "name": "noisier"}  # only b has room
    request = InstanceRequest.model_validate(body)

    assert explain_again(ctx, noisy, Reason.MIGRATE, node="b").warnings[-1] == WARNING
    resize = explain_again(ctx, noisy, Reason.RESIZE, target={"cpus": 2})
    assert resize.warnings == ("a resize is refused: the instance has an unfinished create; wait for it",)
    assert "warnings" not in explain(ctx, "other", request).as_dict()
    assert explain(ctx, NAMESPACE, request).as_dict()["warnings"] == list(created(ctx, body).warnings) == [WARNING]


def test_evacuation_breaks_a_neighbours_rule_rather_than_its_own(db):
    ctx = fleet_of(db, "abd")
    noisy = on(ctx, "a", {**NOISY, "placement_rules": [{**APART, "tags": {"role": "db"}}]})
    on(ctx, "b", SHY)
    on(ctx, "d", {"tags": {"role": "db"}})

    assert chosen(choose_destination(ctx, noisy, reason=Reason.EVACUATE)).node == "b"


def test_under_preferred_matching_only_required_tags_are_protected_and_they_outrank_own_rules(db):
    ctx = fleet_of(db, "abd", affinity_matching="preferred")
    wants_b = {"resource": "metal_server", "operator": "has", "tags": {"name": "b"}}
    noisy = on(ctx, "a", {**NOISY, "placement_rules": [wants_b]})
    on(ctx, "b", {"affinity": {"require_without_tag": ["role"]}})
    on(ctx, "d", SHY)

    moved = chosen(choose_destination(ctx, noisy, reason=Reason.EVACUATE))

    assert (moved.node, moved.warnings) == ("d", ())
    assert broken(ctx) == []


def test_move_that_leaves_a_dependant_behind_warns(db):
    ctx = fleet_of(db, "ab")
    cache = on(ctx, "a", {"tags": {"role": "cache"}})
    web = on(ctx, "a", {"name": "web", "affinity": {"require_with_tag": ["role=cache"]}})

    moved = chosen(choose_destination(ctx, cache))
    reschedule_setup.arrived(db, cache)

    assert moved.warnings == ("by leaving, it breaks a rule of instance web: require_with_tag role=cache",)
    assert_both_have_an_event(db, cache, web)
    assert len(locked_neighbours.recorded(db, cache)) == 1
    assert broken(ctx) == [("web", "require_with_tag role=cache", [])]


@pytest.mark.parametrize("needs", NEEDS_CACHE)
def test_dependant_of_a_migrating_instance_goes_to_its_destination(db, needs):
    ctx = fleet_of(db, "bd")
    cache = on(ctx, "b", CACHE)
    on(ctx, "d", {"cpus": 60})  # so that the strategy prefers the source
    chosen(choose_destination(ctx, cache))

    web = created(ctx, {**NEEDS_CACHE[needs], "strategy": "spread"})
    pinned = refused(create(ctx, {**NEEDS_CACHE[needs], "placement": {"node": "b"}}))
    reschedule_setup.arrived(db, cache)

    assert (web.node, broken(ctx)) == ("d", [])
    assert pinned.stage in {"affinity_constraints", "placement_rules"}
    assert_replays(ctx, web.decision_id)
    assert_replays(ctx, pinned.decision_id)


@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.parametrize("needs", NEEDS_CACHE)
def test_migration_that_begins_after_the_decision_of_a_dependant_is_seen_under_the_lock(db, needs, is_watched):
    ctx = fleet_of(db, "bd")
    cache = on(ctx, "b", CACHE)
    if is_watched:  # the admission then reads all instances that are near
        on(ctx, "b", {"placement_rules": [{"any_of": [APART, {**APART, "tags": {"role": "db"}}]}]})

    def cache_leaves():
        chosen(choose_destination(placement_setup.process(db), cache))

    web = created(overtaken(ctx, cache_leaves), {**NEEDS_CACHE[needs], **NOISY})

    assert web.node == "d"


def test_migration_within_a_rack_keeps_all_its_nodes_open_to_a_dependant(db):
    ctx = fleet_of(db, "bc")
    chosen(choose_destination(ctx, on(ctx, "b", CACHE)))

    assert created(ctx, {**NEEDS_CACHE["rack"], "placement": {"node": "b"}}).node == "b"


@pytest.mark.parametrize("is_aborted", [False, True])
def test_aborted_move_records_the_break_of_a_dependant_that_came_meanwhile(db, is_aborted):
    ctx = fleet_of(db, "ab")
    cache = on(ctx, "a", CACHE)
    chosen(choose_destination(ctx, cache))
    web = on(ctx, "b", NEEDS_CACHE["tag"])

    apply(db, [Plan(charge=AbortMove(cache, reason="cancelled") if is_aborted else SettleMove(cache))])

    if is_aborted:
        assert_both_have_an_event(db, cache, web)
    else:
        assert locked_neighbours.recorded(db, cache) == []


@pytest.mark.parametrize("within", [None, "rack"])
def test_watcher_that_arrives_after_the_decision_is_seen_under_the_lock(db, within):
    ctx = fleet_of(db, "abc" if within else "ab")
    noisy = on(ctx, "a", NOISY)

    def watcher_arrives():
        on(placement_setup.process(db), "c" if within else "b", {"placement_rules": [{**APART, "within": within}]})

    refusal = refused(choose_destination(overtaken(ctx, watcher_arrives), noisy, destinations=["b"]))

    assert refusal.stage == "neighbour_rules"


@pytest.mark.slow
@pytest.mark.parametrize("is_checked", [True, False])
def test_two_racing_moves_cannot_break_an_any_of_together(maria, mariadb_ledger_url, monkeypatch, is_checked):
    """Each alone may enter the watcher's rack. Without the check under the lock, both do."""
    ctx = fleet_of(maria, "bcd")
    if not is_checked:
        rule_setup.naively(monkeypatch)
        rule_setup.admit_in_turn(monkeypatch)
    with rule_setup.racing(mariadb_ledger_url, 2) as racers:
        for round_ in range(sized(3, soak=8) if is_checked else 1):
            tags = [{f"x{round_}": ""}, {f"y{round_}": ""}]
            movers = [on(ctx, "d", {"tags": own}) for own in tags]
            on(ctx, "b", {"placement_rules": [{"any_of": [{**APART, "tags": own, "within": "rack"} for own in tags]}]})

            def move(racer, at, movers=movers):
                return choose_destination(racer, movers[at], destinations=["bc"[at]])

            outcomes = racers.run(move)
            moved = [outcome for outcome in outcomes if isinstance(outcome, reschedule.Chosen)]
            assert len(moved) <= 1 if is_checked else len(moved) == 2
            assert len(broken(ctx)) == (0 if is_checked else 1)


def test_create_and_fork_go_ahead_with_a_warning_that_a_retry_repeats(db):
    ctx = fleet_of(db, "b")
    shy = on(ctx, "b", SHY | {"tags": NOISY["tags"]})
    request = InstanceRequest(cpus=1, memory_mb=64, **NOISY)
    key = RetryKey(namespace=NAMESPACE, key="once", digest="same")

    made = create_instance(ctx, NAMESPACE, request, key, by=FLEET)
    assert made.warnings == (WARNING,)
    assert create_instance(ctx, NAMESPACE, request, key, by=FLEET) == made
    assert_both_have_an_event(db, made.uuid, shy)
    assert broken(ctx) == [("shy", "placement_rules[0]", ["noisy"])]

    fleet_setup.delete(db, made.uuid)
    copy = fork(ctx, shy, fork_request(instances.get(db, shy)), force=True, by=FLEET)
    assert copy.warnings == (WARNING,)
    assert_both_have_an_event(db, copy.uuid, shy)


def test_enforced_creates_and_forks_respect_neighbours(db):
    ctx = fleet_of(db, "bd", enforce_neighbour_rules="true")
    shy = on(ctx, "b", SHY | {"tags": NOISY["tags"]})
    on(ctx, "d", {"cpus": 60})

    made = created(ctx, NOISY)
    pinned = refused(create(ctx, NOISY, name="pinned", placement={"node": "b"}))
    copy = refused(fork(ctx, shy, fork_request(instances.get(db, shy)), by=FLEET))

    assert made.node == "d"
    assert (pinned.code, copy.code) == ("affinity_unsatisfied", "affinity_unsatisfied")
    for refusal in (pinned, copy):
        assert any("ENFORCE_NEIGHBOUR_RULES" in remedy.as_dict()["text"] for remedy in refusal.remedies())
    assert_replays(ctx, made.decision_id)
    assert_replays(ctx, pinned.decision_id)
    assert_replays(ctx, copy.decision_id)


def test_create_in_a_batch_gets_its_warning(db):
    ctx = fleet_of(db, "b")
    on(ctx, "b", SHY)
    bodies = [{"tags": {"role": "web"}}, {}, NOISY, {"tags": {"app": "shop"}}]
    creates = [WaitingCreate(NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **body), by=FLEET) for body in bodies]

    results = create_batch(ctx, creates)

    assert [result.warnings for result in results] == [(), (), (WARNING,), ()]


def test_batch_is_not_written_if_a_watcher_arrives_meanwhile(db):
    ctx = fleet_of(db, "b", enforce_neighbour_rules="true")
    creates = [WaitingCreate(NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **NOISY), by=FLEET)] * 2

    results = create_batch(overtaken(ctx, lambda: on(placement_setup.process(db), "b", SHY)), creates)

    assert [result().code for result in results] == ["affinity_unsatisfied"] * 2


def test_check_lists_labels_and_rules_of_one_namespace_and_the_metric_counts_them(db):
    ctx = fleet_of(db, "ab")
    running(ctx, {"name": "picky", "placement": {"labels": {"rack": "r1"}}})
    on(ctx, "b", {"name": "grouped", "placement_rules": [{**APART, "within": "rack"}]})
    assert broken(ctx) == []

    for name in "ab":
        node_registry.update(db, name, {"labels": {}}, by=FLEET)

    assert broken(ctx) == [("grouped", "placement_rules[0]", []), ("picky", "placement.labels rack=r1", [])]
    assert broken_constraints(db, ctx.configuration(), "other") == []
    store_count(db, leases.acquire(db, "reconciler", "test", 60), ctx.configuration())
    (gauge,) = (metric for metric in scraped(Gauges(db)) if metric.name == "scheduler_broken_constraints")
    assert gauge.samples[0].value == 2
