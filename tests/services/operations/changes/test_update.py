"""Changing an instance in place: values, constraints, and placements that overlap with it."""

import pytest

from fleet.ledger import updates
from fleet.ledger.capacity import locked_neighbours
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import Conflict, ConstraintsBroken, InstanceProtected, InvalidRequest, NodeNotFound, NoSuch
from fleet.model.request import Reason
from fleet.services.explaining.explain import explain_again
from fleet.services.monitoring.rule_check import broken_constraints
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.deletion import delete
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.scheduling import reschedule
from tests.support.ledger import fleet_setup
from tests.support.services.placement_setup import context, create, created, node, overtaken, redirected, refused
from tests.support.services.reschedule_setup import holds, running
from tests.support.services.update_setup import history, on, rule, update

SSD = {"placement": {"labels": {"disk": "ssd"}}}


@pytest.fixture
def ctx(db):
    ctx = context(db)
    for name, labels in (("a", {"rack": "1"}), ("b", {"rack": "1"}), ("c", {"rack": "2", "disk": "ssd"})):
        node(db, ctx, name, labels)
    fleet_setup.execute(db, "UPDATE nodes SET backend = 'simulated'")
    return ctx


def unpinned(ctx, name, **body):
    uuid = running(ctx, {**on(name), **body}).uuid
    update(ctx, uuid, placement={"node": None})
    return uuid


def test_update_changes_only_what_it_names(db, ctx):
    body = {"tags": {"role": "web", "old": "", "kept": "1"}, "user_data": "#!/bin/sh", "region": "", **on("a")}
    made = running(ctx, body | {"metadata": {"owner": "ann", "count": 1, "affinity": {"prefer_with_tag": ["db"]}}})
    charges = holds(db, made.uuid)
    first_name = instances.get(db, made.uuid).name
    wanted = {"name": "db", "tags": {" role ": "db", "old": None, "absent": None}, "metadata": {"count": True}}

    assert update(ctx, made.uuid, **wanted, dry_run=True).instance.name == "db"
    assert instances.get(db, made.uuid).name == first_name
    result = update(ctx, made.uuid, **wanted)

    after = instances.get(db, made.uuid)
    assert (result.instance, result.changed, result.warnings) == (after, ["name", "tags", "metadata"], [])
    assert (after.name, after.tags, after.pin, after.state) == ("db", {"role": "db", "kept": "1"}, "a", "running")
    assert after.request["metadata"] == {"owner": "ann", "count": True}
    assert (after.request["affinity"], after.request["user_data"]) == ({"prefer_with_tag": ["db"]}, "#!/bin/sh")
    for tag, count in ((("role", "db"), 1), (("role", "web"), 0), (("old", None), 0)):
        assert len(instances.listing(db, None, 10, tags=[tag])) == count
    assert (holds(db, made.uuid), len(operations.listing(db, 10, instance=made.uuid))) == (charges, 1)
    assert update(ctx, made.uuid, **wanted).changed == []
    (event,) = history(db, made.uuid, updates.UPDATED)
    assert (event["before"]["name"], event["after"]["name"], event["by"]) == (first_name, "db", "ann")


def test_notes_stay_out_of_events_and_decisions(db, ctx):
    uuid = created(ctx, notes="the old text").uuid
    notes = "  Büro 🙂\n\n<b>the new text</b>\n"

    assert update(ctx, uuid, notes=notes).changed == ["notes"]
    assert update(ctx, uuid, name="db").instance.request["notes"] == notes
    history_rows = fleet_setup.rows(db, "SELECT payload FROM events UNION ALL SELECT request FROM decisions")
    assert not any(text in str(history_rows) for text in ("the old text", "the new text"))

    assert "notes" not in update(ctx, uuid, notes="").instance.request


@pytest.mark.matrix
@pytest.mark.parametrize("change", [{"affinity": None}, {"affinity": {}}, {"metadata": {"affinity": None}}])
def test_affinity_is_removed_from_either_place(ctx, change):
    made = created(ctx, metadata={"owner": "ann", "affinity": {"prefer_with_tag": ["db"]}})

    result = update(ctx, made.uuid, **change)

    assert (result.changed, result.instance.request["metadata"]) == (["affinity"], {"owner": "ann"})
    assert "affinity" not in result.instance.request


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"placement": {"node": "nowhere"}}, NodeNotFound),
        ({"placement": {"labels": {"disk": "a b"}}}, InvalidRequest),
        ({"tags": {f"tag{number}": "" for number in range(64)}}, InvalidRequest),
        ({"tags": {"role": 1}}, InvalidRequest),
        ({"metadata": {"large": "x" * 65_536}}, InvalidRequest),
        ({"metadata": {"affinity": {"require_with_tag": "db"}}}, InvalidRequest),
    ],
)
def test_invalid_update_changes_nothing_even_if_forced(db, ctx, change, error):
    before = instances.get(db, created(ctx, tags={"role": "web"}).uuid)

    with pytest.raises(error):
        update(ctx, before.uuid, name="other", force=True, **change)

    assert instances.get(db, before.uuid) == before


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("change", "constraint"),
    [
        (on("b"), "placement.node b"),
        (SSD, "placement.labels disk=ssd"),
        ({"affinity": {"require_with_tag": ["role=db"]}}, "require_with_tag role=db"),
        ({"placement_rules": [rule("has_not", "db"), rule("has_not", "db", within="rack")]}, "placement_rules[1]"),
    ],
)
def test_own_constraint_that_does_not_hold_needs_force_once(db, ctx, change, constraint):
    running(ctx, {"tags": {"role": "db"}, **on("b")})
    before = instances.get(db, running(ctx, on("a")).uuid)

    with pytest.raises(ConstraintsBroken) as refusal:
        update(ctx, before.uuid, **change)
    assert [broken["rule"] for broken in refusal.value.extra["broken"]] == [constraint]
    assert instances.get(db, before.uuid) == before

    forced = update(ctx, before.uuid, **change, force=True)
    assert (forced.instance.node, forced.warnings) == ("a", [f"{constraint} does not hold on its node a"])
    assert [event["rules"] for event in history(db, before.uuid, updates.FORCED)] == [[constraint]]
    rules = [rule("has_not", "nobody"), *change.get("placement_rules", ())]
    assert update(ctx, before.uuid, placement_rules=rules, placement={"labels": {"rack": "1"}}).warnings == []


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("watcher", "tags"),
    [
        ({"affinity": {"require_without_tag": ["role=db"]}, **on("a")}, {"role": "db"}),
        ({"affinity": {"require_with_tag": ["role"]}, **on("a")}, None),
        ({"placement_rules": [rule("has_not", "db", within="rack")], **on("b")}, {"role": "db"}),
        ({"placement_rules": [rule("has", "web", within="rack")], **on("b")}, {"role": "db"}),
    ],
)
def test_tags_that_break_a_neighbours_constraint_need_force(db, ctx, watcher, tags):
    uuid = running(ctx, {"tags": {"role": "web"}, **on("a")}).uuid
    neighbour = running(ctx, {"name": "near", "placement": watcher["placement"]}).uuid
    update(ctx, neighbour, **watcher)
    update(ctx, running(ctx, {"tags": {"role": "web"}, **on("c")}).uuid, tags=tags)

    with pytest.raises(ConstraintsBroken, match="of instance near"):
        update(ctx, uuid, tags=tags)
    assert instances.get(db, uuid).tags == {"role": "web"}

    assert len(update(ctx, uuid, tags=tags, force=True).warnings) == 1
    assert [event["instance"] for event in history(db, uuid, locked_neighbours.BREAKS)] == [neighbour]
    assert [event["instance"] for event in history(db, neighbour, locked_neighbours.BROKEN)] == [uuid]
    assert update(ctx, uuid, tags={"more": ""}).warnings == []


def test_rules_that_are_only_preferred_refuse_nothing(db, ctx):
    ctx = context(db, affinity_matching="preferred")
    running(ctx, {"placement_rules": [rule("has_not", "db")], **on("a")})
    uuid = running(ctx, on("a")).uuid

    assert update(ctx, uuid, tags={"role": "db"}, placement_rules=[rule("has", "nobody")]).warnings == []


def test_next_create_sees_new_and_removed_tags(ctx):
    beside = {"affinity": {"require_with_tag": ["role=db"]}}
    apart = {"affinity": {"require_without_tag": ["role=db"]}, **on("b")}
    uuid = running(ctx, on("b")).uuid
    refused(create(ctx, beside))

    update(ctx, uuid, tags={"role": "db"})
    assert created(ctx, beside).node == "b"
    update(ctx, uuid, tags=None, force=True)

    created(ctx, apart)


def test_moving_instance_can_be_renamed_but_keeps_its_tags_rules_and_pin(db, ctx):
    uuid = unpinned(ctx, "a")
    migrate_instance(ctx, instances.get(db, uuid), by=FLEET)

    for change in ({"tags": {"role": "db"}}, {"placement_rules": [rule("has_not", "db")]}, on("a"), SSD):
        with pytest.raises(Conflict, match="being moved"):
            update(ctx, uuid, name="other", force=True, **change)

    assert update(ctx, uuid, name="other", protected=True, tags={}).changed == ["name", "protected"]


def test_move_that_was_decided_before_an_update_is_decided_again(db, ctx):
    uuid = unpinned(ctx, "a", placement_rules=[{"resource": "metal_server", "operator": "has", "tags": {"rack": "1"}}])
    late = overtaken(ctx, lambda: update(ctx, uuid, placement_rules=None, force=True, **SSD))

    migrate_instance(late, instances.get(db, uuid), by=FLEET)

    assert holds(db, uuid)["incoming"][0] == ctx.views.peek().frame.nodes.node_ids[2]


def test_pin_that_arrives_during_the_decision_stops_the_move(db, ctx):
    uuid = unpinned(ctx, "a")

    with pytest.raises(Conflict, match="pinned"):
        migrate_instance(overtaken(ctx, lambda: update(ctx, uuid, **on("a"))), instances.get(db, uuid), by=FLEET)

    assert reschedule.move_request(ctx, uuid, Reason.MIGRATE)[0].node == "a"


def destination(db, ctx, uuid):
    return ctx.views.peek().frame.nodes.name_of(holds(db, uuid)["incoming"][0])


@pytest.mark.matrix
@pytest.mark.parametrize("pin", ["b", "c"])
def test_broken_pin_is_listed_until_a_migration_goes_there(db, ctx, pin):
    uuid = running(ctx, on("a")).uuid
    assert broken_constraints(db, ctx.configuration()) == []
    update(ctx, uuid, **on(pin), force=True)

    (broken,) = broken_constraints(db, ctx.configuration())
    explained = explain_again(ctx, uuid, Reason.MIGRATE)
    resize = reschedule.resize_request(ctx, uuid, Amounts(cpus=2, memory_mb=64, disk_gb=1))[2]
    migrate_instance(ctx, instances.get(db, uuid), by=FLEET)

    assert (broken.instance, broken.node, broken.constraint) == (uuid, "a", f"placement.node {pin}")
    assert (list(explained.decision.ranked), explained.warnings) == ([pin], ())
    assert resize.destinations == ["a", pin]
    assert destination(db, ctx, uuid) == pin
    assert broken_constraints(db, ctx.configuration()) == []


@pytest.mark.matrix
@pytest.mark.parametrize("pin", ["b", "c"])
def test_broken_pin_that_arrives_during_the_decision_gets_the_move(db, ctx, pin):
    uuid = unpinned(ctx, "a")

    migrate_instance(
        overtaken(ctx, lambda: update(ctx, uuid, **on(pin), force=True)), instances.get(db, uuid), by=FLEET
    )

    assert destination(db, ctx, uuid) == pin


def test_pin_that_arrives_during_a_redirect_keeps_the_create_on_its_node(db, ctx):
    made = created(ctx)

    assert redirected(db, overtaken(ctx, lambda: update(ctx, made.uuid, **on(made.node))), made) is None


def test_pending_instance_is_placed_by_its_newest_request(db, ctx):
    node(db, ctx, "small", cpus=1)
    created(ctx, on("small"))
    uuid = created(ctx, on("small"), wait_for_capacity_seconds=600).uuid
    queue = WaitQueue(overtaken(ctx, lambda: update(ctx, uuid, **on("b"))))
    queue.advance()

    update(ctx, uuid, **on("a"))
    queue.advance()
    assert instances.get(db, uuid).state == "pending"
    queue.advance()

    assert instances.get(db, uuid).node == "b"


@pytest.mark.parametrize("external", [False, True])
def test_protection_refuses_a_delete_even_one_that_has_read_the_instance(db, ctx, monkeypatch, external):
    uuid = created(ctx, external=external).uuid
    submit = delete.submit

    def protect_first(*arguments):
        update(ctx, uuid, protected=True)
        return submit(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(delete, "submit", protect_first)
        with pytest.raises(InstanceProtected):
            delete.delete_instance(ctx, uuid, None, by=FLEET)

    update(ctx, uuid, protected=False)
    delete.delete_instance(ctx, uuid, None, by=FLEET)
    with pytest.raises(NoSuch if external else Conflict):
        update(ctx, uuid, protected=True)
