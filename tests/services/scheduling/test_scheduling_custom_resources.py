"""Custom resources in every use case that counts vCPUs, on a real ledger."""

import json
from functools import partial

import pytest

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import drains, node_registry, supplies
from fleet.ledger.plan import AddCharge, Plan
from fleet.ledger.records import events, instances, operations
from fleet.ledger.records.requests import waiting
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Need
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.request import InstanceRequest, Reason
from fleet.services.base.context import Context
from fleet.services.explaining import decisions
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.monitoring.metrics import Gauges
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation import fork
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.tasks import make_room, steps
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.ledger.supply_setup import node, set_counts, used
from tests.support.services import placement_setup
from tests.support.services.placement_setup import create, created, refused
from tests.support.services.reschedule_setup import arrived, assert_replays, choose_destination, chosen, runs


@pytest.fixture
def ctx(db: Database):
    yield placement_setup.context(db)
    assert fleet_setup.verify(db).differences == ()


def licences(amount: int, **more) -> dict:
    return {"custom_resources": {"licence": amount}, **more}


def request(amount: int, **more) -> InstanceRequest:
    return InstanceRequest(cpus=1, memory_mb=64, **licences(amount, **more))


def running(ctx: Context, body: dict) -> Created:
    """Return an instance whose create has ended."""
    made = created(ctx, body)
    runs(ctx, made.uuid)
    assert fleet_setup.ended(ctx.database, operations.lease(ctx.database, made.operation_id, "worker", 60))
    return made


def payloads(db: Database, message: str) -> list[dict]:
    return [event.payload for event in events.search(db, events.EventFilter(message=message)).events]


def test_creates_take_a_count_and_a_delete_gives_it_back(db, ctx):
    node(ctx, "plain")
    node(ctx, "n1", licence=3)
    first = created(ctx, licences(2))

    refusal = refused(create(ctx, licences(2)))

    assert (first.node, used(db)) == ("n1", {"n1": 2})
    assert (refusal.code, refusal.stage, refusal.transient) == ("out_of_capacity", "resources", True)
    assert "asked: 2 licence; the most free on one node is 1 (n1)" in refusal.detail
    assert [remedy.advice for remedy in refusal.remedies()] == [
        "Ask for 1 licence instead of 2.",
        "Raise licence of n1 from 3 to 4 (if it has that much).",
        "Wait until n1 has 1 licence more.",
        "Register a node with room for at least 1 vCPU, 64 MiB of memory, with 2 licence.",
    ]
    assert_replays(ctx, first.decision_id)
    assert_replays(ctx, refusal.decision_id)
    fleet_setup.delete(db, first.uuid)
    assert created(ctx, licences(3)).node == "n1"
    assert not refused(create(ctx, licences(4))).transient


def test_plain_instance_stores_nothing_new(db, ctx):
    node(ctx, "n1", licence=1)

    made = created(ctx, licences(0))

    assert "custom_resources" not in instances.get(db, made.uuid).request
    assert fleet_setup.rows(db, "SELECT holdings FROM charges") == [{"holdings": None}]


def test_undeclared_name_is_invalid(ctx):
    node(ctx, "n1", licence=1)

    refusal = refused(create(ctx, custom_resources={"license": 1}, wait_for_capacity_seconds=60))

    assert refusal.code == "invalid_request"
    assert "no node declares a resource called license; did you mean licence?" in refusal.detail


@pytest.mark.matrix
@pytest.mark.parametrize(
    "ask",
    [partial(create_instance, by=FLEET), explain, capacity, make_room.preview, partial(make_room.create, by=FLEET)],
)
def test_misspelled_name_is_invalid_with_the_amount_0_too(ctx, ask):
    node(ctx, "n1", licence=1)

    with pytest.raises(InvalidRequest, match="called license; did you mean licence"):
        ask(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, custom_resources={"license": 0}))


def test_batch_checks_and_drops_amounts_of_0(db, ctx):
    node(ctx, "n1", licence=1)
    misspelled = InstanceRequest(cpus=1, memory_mb=64, custom_resources={"license": 0})
    requests = (misspelled, request(0), request(0))

    alone, *made = create_batch(ctx, [WaitingCreate(NAMESPACE, one, by=FLEET) for one in requests])

    assert ["custom_resources" in instances.get(db, one.uuid).request for one in made] == [False, False]
    with pytest.raises(InvalidRequest, match="did you mean licence"):
        alone()


def test_resize_gives_back_what_no_node_declares_any_more(db, ctx):
    node(ctx, "n1", licence=1)
    uuid = running(ctx, licences(1)).uuid
    set_counts(ctx, "n1", licence=None)

    resize_instance(ctx, uuid, {}, resources={"licence": 0}, by=FLEET)

    assert instances.get(db, uuid).custom_resources == {}


def test_near_miss_of_a_built_in_name_points_to_its_option(ctx):
    node(ctx, "n1", licence=1)

    assert "did you mean --gpus" in refused(create(ctx, custom_resources={"gpu": 1})).detail


@pytest.mark.matrix
@pytest.mark.parametrize("amount", [0, None, 1])
def test_resize_refuses_a_misspelled_name(ctx, amount):
    node(ctx, "n1", licence=1)
    uuid = running(ctx, licences(1)).uuid

    with pytest.raises(InvalidRequest, match="did you mean licence"):
        explain_again(ctx, uuid, Reason.RESIZE, resources={"license": amount})
    with pytest.raises(InvalidRequest, match="did you mean licence"):
        resize_instance(ctx, uuid, {}, resources={"license": amount}, by=FLEET)


def test_remedies_combine_two_resources(ctx):
    node(ctx, "n1", gbit=10, licence=2)

    refusal = refused(create(ctx, custom_resources={"gbit": 25, "licence": 3}))

    assert refusal.remedies()[0].advice == "Ask for 10 gbit instead of 25 and 2 licence instead of 3."


def test_remedy_for_a_count_of_the_file_names_the_file(db, ctx):
    node(ctx, "n1")
    fleet_setup.publish(db, "n1", **placement_setup.ROOM, custom_resources={"licence": 1})
    ctx.views.peek()

    remedy = refused(create(ctx, licences(2))).remedies()[1]

    assert remedy.advice == "Raise licence of n1 from 1 to 2 in its NODE_CUSTOM_RESOURCES (if it has that much)."
    assert [change["action"] for change in remedy.change] == ["edit-file"]


def test_batch_sees_what_its_earlier_creates_take(db, ctx):
    node(ctx, "n1", licence=2)
    node(ctx, "n2", licence=1)

    results = create_batch(ctx, [WaitingCreate(NAMESPACE, request(1), by=FLEET)] * 4)

    assert used(db) == {"n1": 2, "n2": 1}
    for made in results[:3]:
        assert_replays(ctx, made.decision_id)
    assert refused(results[3]()).stage == "resources"


def test_stale_view_goes_on_to_the_next_node(db, ctx):
    for name in ("n1", "n2"):
        node(ctx, name, licence=1)
    other = placement_setup.process(db)
    labelled = {"strategy": "binpack", **licences(1)}

    created(placement_setup.overtaken(ctx, lambda: created(other, labelled)), labelled)

    assert used(db) == {"n1": 1, "n2": 1}


def test_redirect_takes_the_holding_along(db, ctx):
    for name in ("n1", "n2"):
        node(ctx, name, licence=1)

    destination = placement_setup.redirected(db, ctx, created(ctx, licences(1)))

    assert used(db) == {destination: 1}


def test_move_holds_both_nodes_until_it_ends(db, ctx):
    node(ctx, "n1", licence=2)
    uuid = running(ctx, licences(2)).uuid
    node(ctx, "small", licence=1)
    assert refused(choose_destination(ctx, uuid)).stage == "resources"
    node(ctx, "n2", licence=2)

    assert_replays(ctx, chosen(choose_destination(ctx, uuid)).decision_id)
    assert used(db) == {"n1": 2, "n2": 2}
    fleet_setup.abort(db, uuid, "test")
    assert used(db) == {"n1": 2}
    chosen(choose_destination(ctx, uuid, reason=Reason.EVACUATE))
    arrived(db, uuid)
    assert used(db) == {"n2": 2}


def test_forecast_gives_the_last_licence_to_one_move(db, ctx):
    node(ctx, "n1", licence=2)
    first, second = (instances.get(db, running(ctx, licences(1)).uuid) for _ in range(2))
    node(ctx, "n2", licence=1)
    forecast = Forecast(ctx)

    assert forecast.migrate(first) == "n2"
    assert refused(forecast.migrate(second)).stage == "resources"


def test_task_says_which_resources_a_waiting_instance_needs(db, ctx):
    node_id = node(ctx, "n1", licence=2)
    uuid = running(ctx, licences(2)).uuid
    node(ctx, "n2", licence=1)
    refusal = refused(choose_destination(ctx, uuid))

    for instance in (*drains.residents(db, node_id), instances.get(db, uuid)):
        assert steps.in_words(refusal, instance).endswith("and 2 licence")


def test_fork_needs_its_own(db, ctx):
    node(ctx, "n1", licence=2)
    source = instances.get(db, running(ctx, licences(1)).uuid)

    fork.fork(ctx, source.uuid, fork.fork_request(source), by=FLEET)
    refusal = refused(fork.fork(ctx, source.uuid, fork.fork_request(source, "second"), by=FLEET))
    assert "2 of 2 licence in use" in refusal.detail
    assert refusal.remedies()
    fork.fork(ctx, source.uuid, fork.fork_request(source, "forced"), force=True, by=FLEET)

    assert used(db) == {"n1": 3}
    assert [payload["custom_resources"] for payload in payloads(db, fork.FORCED)] == [{"licence": 1}]


@pytest.mark.matrix(for_each="db_url")
@pytest.mark.parametrize("external", [False, True])
@pytest.mark.parametrize(("amount", "cpus"), [(3, 2), (1, 2), (0, 2), (1, 4), (3, 1), (1, 1)])
def test_resize_in_place(db, ctx, amount, cpus, external):
    node(ctx, "n1", licence=3, gbit=5)
    body = {"cpus": 2, "custom_resources": {"licence": 2, "gbit": 1}, "external": external}
    before = instances.get(db, (created if external else running)(ctx, body).uuid)

    first = resize_instance(ctx, before.uuid, {"cpus": cpus}, resources={"licence": amount}, by=FLEET)
    again = resize_instance(ctx, before.uuid, {"cpus": cpus}, resources={"licence": amount}, by=FLEET)

    after = instances.get(db, before.uuid)
    assert after.custom_resources == {"gbit": 1} | ({"licence": amount} if amount else {})
    assert (after.sizes.target.cpus, after.revision > before.revision) == (cpus, True)
    assert (used(db).get("n1", 0), used(db, "gbit")) == (amount, {"n1": 1})
    assert again.operation_id == first.operation_id


def test_resize_moves_for_a_resource_and_applies_when_it_arrives(db, ctx):
    node(ctx, "n1", licence=1)
    uuid = running(ctx, licences(1)).uuid
    node(ctx, "n2", licence=3)
    assert explain_again(ctx, uuid, Reason.RESIZE, resources={"licence": 4}).decision.refused

    resizing = resize_instance(ctx, uuid, {}, resources={"licence": 3}, by=FLEET)

    assert (resizing.migrates, used(db)) == (True, {"n1": 1, "n2": 3})
    assert resize_instance(ctx, uuid, {}, resources={"licence": 3}, by=FLEET).operation_id == resizing.operation_id
    assert instances.get(db, uuid).custom_resources == {"licence": 1}
    arrived(db, uuid)
    assert (instances.get(db, uuid).custom_resources, used(db)) == ({"licence": 3}, {"n2": 3})


@pytest.mark.parametrize("count", [1, None])
def test_lowered_count_takes_nothing_from_an_instance(db, ctx, count):
    node(ctx, "n1", licence=3)
    uuid = created(ctx, licences(3, external=True)).uuid

    set_counts(ctx, "n1", licence=count)

    assert refused(create(ctx, licences(1)))
    assert resize_instance(ctx, uuid, {"cpus": 2}, by=FLEET).node == "n1"
    assert used(db) == {"n1": 3}
    assert resize_instance(ctx, uuid, {"cpus": 3}, resources={"licence": 2}, by=FLEET).node == "n1"
    fleet_setup.assert_exact(db, over_limit=["n1"])


@pytest.mark.matrix
@pytest.mark.parametrize(("count", "lacking"), [(3, 1), (2, 2), (1, 3)])
def test_shortage_includes_the_use_above_the_count(ctx, count, lacking):
    node(ctx, "n1", licence=3)
    holder, *_ = (running(ctx, licences(1)) for _ in range(3))
    set_counts(ctx, "n1", licence=count)

    refusal = refused(create(ctx, licences(1, placement={"node": "n1"})))
    growth = explain_again(ctx, holder.uuid, Reason.RESIZE, resources={"licence": 2})

    assert f"it lacks {lacking} licence" in refusal.detail
    assert f"Wait until n1 has {lacking} licence more." in [remedy.advice for remedy in refusal.remedies()]
    waits = [change["frees"] for remedy in growth.remedies for change in remedy.change if "frees" in change]
    assert waits == ([{"licence": lacking}] if count >= 2 else [])
    assert_replays(ctx, refusal.decision_id)


def test_the_file_outranks_the_api(db, ctx):
    def counts():
        return supplies.counts_of(node_registry.get(db, "n1").supplies)

    node(ctx, "n1", licence=1, seat=7)
    fleet_setup.publish(db, "n1", cpus=9, custom_resources={"licence": 4, "gbit": 25})
    assert counts() == {"gbit": 25, "licence": 4, "seat": 7}

    for count in (5, None):
        with pytest.raises(Conflict, match="the node's file declares licence"):
            set_counts(ctx, "n1", seat=8, licence=count)
    with pytest.raises(InvalidRequest, match="at most 64 resources"):
        set_counts(ctx, "n1", **{f"r{number}": 1 for number in range(62)})
    assert counts() == {"gbit": 25, "licence": 4, "seat": 7}

    fleet_setup.publish(db, "n1", cpus=9)
    assert counts() == {"seat": 7}


@pytest.mark.parametrize("in_file", [{}, {"gbit": 25}])
def test_the_file_applies_after_an_earlier_release_has_stored_its_sample(db, ctx, in_file):
    node(ctx, "n1")
    fleet_setup.publish(db, "n1", cpus=9, custom_resources={"licence": 4})
    fleet_setup.execute(db, "UPDATE node_metrics SET metrics = :text", text=json.dumps({"custom_resources": in_file}))

    fleet_setup.publish(db, "n1", cpus=9, custom_resources=in_file)

    assert supplies.counts_of(node_registry.get(db, "n1").supplies) == in_file


def test_file_and_api_share_the_limit_of_a_node(db, ctx):
    of_api = {f"r{number}": 1 for number in range(64)}
    node(ctx, "n1", **of_api)

    fleet_setup.publish(db, "n1", cpus=9, custom_resources={"licence": 4})

    view = node_registry.get(db, "n1")
    assert supplies.counts_of(view.supplies) == of_api
    assert "at most 64 resources" in view.failed["custom_resources"]


def test_charge_that_follows_its_domain_takes_resources_even_without_room(db, ctx):
    node(ctx, "n1", licence=2)
    uuid = running(ctx, licences(2)).uuid
    found_on = node(ctx, "n2", licence=1)

    needs = (Need("licence", 2),)
    seen = AddCharge(instance_uuid=uuid, namespace=NAMESPACE, node_id=found_on, amounts=Amounts(), resources=needs)

    assert observed_domains.record(db, seen, Plan())
    assert used(db) == {"n2": 2}
    (figure,) = payloads(db, observed_domains.DESPITE_GUARD)[0]["dimensions"]
    assert (figure["dimension"], figure["shortfall"]) == ("licence", 1)


def test_pending_instance_is_placed_when_the_count_grows(db, ctx):
    node(ctx, "n1", licence=1)
    created(ctx, licences(1))
    pending = created(ctx, licences(1), wait_for_capacity_seconds=600)
    queue = WaitQueue(ctx)
    queue.advance()
    assert instances.get(db, pending.uuid).node is None

    fleet_setup.tick(db)
    set_counts(ctx, "n1", licence=2)
    queue.advance()

    assert (instances.get(db, pending.uuid).node, used(db)) == ("n1", {"n1": 2})


def test_reason_of_a_pending_instance_names_what_is_short_now(db, ctx):
    node(ctx, "n1", gbit=1, licence=1)
    created(ctx, licences(1))
    pending = created(ctx, custom_resources={"gbit": 1, "licence": 1}, wait_for_capacity_seconds=600)
    assert waiting.queue(db)[0].reason == "out_of_capacity; 0 of 1 nodes fit: 1 resources (not enough licence)"

    fleet_setup.tick(db)
    set_counts(ctx, "n1", gbit=0, licence=2)
    WaitQueue(ctx).advance()

    (entry,) = waiting.queue(db)
    assert (entry.uuid, entry.reason.endswith("(not enough gbit)")) == (pending.uuid, True)


def test_refusal_names_resources_that_different_nodes_lack(ctx):
    node(ctx, "n1", gbit=1, seats=1)
    node(ctx, "n2", licence=1, seats=1)

    refusal = refused(create(ctx, custom_resources={"gbit": 1, "licence": 1, "seats": 1}))

    assert "2 resources (not enough gbit or licence)" in refusal.detail


def test_refused_resize_does_not_blame_what_the_instance_holds(ctx):
    node(ctx, "n1", gbit=1, licence=1)
    uuid = running(ctx, {"custom_resources": {"gbit": 1, "licence": 1}}).uuid
    set_counts(ctx, "n1", gbit=None)

    summary = explain_again(ctx, uuid, Reason.RESIZE, resources={"licence": 2}).decision.summary

    assert ("not enough licence" in summary, "gbit" in summary) == (True, False), summary


def test_refused_move_names_what_is_short(ctx):
    node(ctx, "n1", licence=1)
    node(ctx, "n2")
    uuid = running(ctx, licences(1)).uuid

    summary = explain_again(ctx, uuid, Reason.MIGRATE).decision.summary

    assert "1 resources (not enough licence), 1 is its current node" in summary


def test_named_node_that_declares_none_is_told_to_declare_it(ctx):
    node(ctx, "n1", licence=2)
    node(ctx, "n2")
    uuid = running(ctx, licences(1)).uuid

    move = refused(choose_destination(ctx, uuid, node="n2"))
    pinned = refused(create(ctx, licences(1, placement={"node": "n2"})))

    for refusal in (move, pinned):
        assert "asked: 1 licence; n2 declares no licence" in refusal.detail
        assert "Declare 1 licence on n2 (if it has that much)." in [remedy.advice for remedy in refusal.remedies()]
        assert_replays(ctx, refusal.decision_id)


def test_move_says_that_no_destination_declares_the_resource(ctx):
    node(ctx, "n1", licence=2)
    node(ctx, "n2")
    node(ctx, "n3")

    refusal = refused(choose_destination(ctx, running(ctx, licences(1)).uuid))

    assert "asked: 1 licence; n2, n3 declare no licence" in refusal.detail
    assert not any("Declare" in remedy.advice for remedy in refusal.remedies())


def test_make_room_moves_the_holder(ctx):
    node(ctx, "n1", licence=2)
    running(ctx, {"memory_mb": 1})
    holder = running(ctx, licences(1))
    node(ctx, "n2", licence=1)

    (move,) = make_room.preview(ctx, NAMESPACE, request(2)).moves

    assert (move.instance_uuid, move.destination) == (holder.uuid, "n2")
    assert "1 licence on n1" in move.why
    assert not make_room.preview(ctx, NAMESPACE, request(3)).moves


def test_survive_keeps_a_licence_for_the_restart(db):
    ctx = placement_setup.context(db, survive="node")
    for name in ("n1", "n2"):
        node(ctx, name, licence=2)
    first = running(ctx, licences(1))
    running(ctx, licences(1))

    refusal = refused(create(ctx, licences(1)))

    assert refusal.stage == "failure_reserve"
    stored = decisions.record(ctx, decisions.get(ctx, refusal.decision_id, None))
    assert stored["remedies"][0]["advice"] == "Ask for no licence."
    assert explain(ctx, NAMESPACE, request(1)).charged_to["refuses"]
    assert refused(resize_instance(ctx, first.uuid, {}, resources={"licence": 2}, by=FLEET)).stage == "failure_reserve"
    created(ctx)


def test_capacity_and_metrics(db, ctx):
    node(ctx, "n1", licence=7)
    node(ctx, "n2")
    created(ctx, licences(2))

    summary = capacity(ctx, NAMESPACE, request(2)).summary()
    text = b"".join(Gauges(db).exposition()).decode()

    assert (summary["fits"], summary["binds"]) == (2, "licence")
    assert 'scheduler_capacity_node_limit{dimension="licence",node="n1"} 7.0' in text
    assert 'scheduler_capacity_node_used{dimension="licence",node="n1"} 2.0' in text
    assert 'dimension="licence",node="n2"' not in text
