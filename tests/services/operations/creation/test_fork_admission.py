"""Forks run on their source's node, skip all stages, and are charged normally."""

from __future__ import annotations

import json

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes.samples import set_scheduling
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.instances.instance_group import GroupRequest
from fleet.model.request import Reason
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining import timeline
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.fork import FORCED, fork, fork_request
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup, reschedule_setup, rule_setup
from tests.support.services.fork_setup import body
from tests.support.services.placement_setup import refused
from tests.support.services.reschedule_setup import choose_destination, running
from tests.support.services.rule_setup import apart


@pytest.fixture
def ctx(db: Database) -> Context:
    return placement_setup.context(db)


def made(outcome: object) -> Created:
    assert isinstance(outcome, Created), outcome
    return outcome


@pytest.mark.parametrize(("scope", "inherited"), [("node", {"app": "shop"}), ("", {"app": "shop", "group": "db"})])
def test_fork_lacks_the_tag_that_keeps_its_source_apart(
    db: Database, ctx: Context, scope: str, inherited: dict[str, str]
) -> None:
    placement_setup.node(db, ctx, "a")
    group = GroupRequest(instance=body(tags={"app": "shop", "group": "db"}), count=1, apart=scope)
    member = group.member().stored()
    source = running(ctx, {"tags": member["tags"], "placement_rules": member.get("placement_rules", [])})

    forked = made(fork(ctx, source.uuid, fork_request(instances.get(db, source.uuid)), by=FLEET))

    assert instances.get(db, forked.uuid).tags == inherited
    assert not forked.warnings


def test_fork_uses_source_node_and_skips_stages(db: Database, ctx: Context) -> None:
    a = placement_setup.node(db, ctx, "a", cpu_load_1=900.0)
    source = running(ctx, apart("db"))
    placement_setup.node(db, ctx, "b", {"tier": "gold"})

    forked = made(
        fork(ctx, source.uuid, body(name="copy", **apart("db"), placement={"labels": {"tier": "gold"}}), by=FLEET)
    )
    assert forked.node == "a"
    view = instances.get(db, forked.uuid)
    assert view is not None
    assert (view.node, view.name, view.state, view.namespace) == ("a", "copy", "creating", fleet_setup.NAMESPACE)
    assert fleet_setup.used(db, a) == (2, 128, 0, 2)
    assert fleet_setup.unclaimed(db) == (2, 128, 0)
    operation = operations.get(db, forked.operation_id)
    assert operation is not None
    assert (operation.node_id, operation.instance_uuid) == (a, forked.uuid)
    row = reschedule_setup.assert_replays(ctx, forked.decision_id)
    assert (row.reason, row.outcome, row.request["instance"]) == ("fork", "placed", source.uuid)
    assert row.summary == "a has the source instance: a fork goes there and skips all stages"
    placed = reschedule_setup.event_of(db, forked.uuid, "instance placed")
    assert (placed["forked_from"], placed["enforce"]) == (source.uuid, True)
    messages = [
        one.event.message for one in timeline.of_instance(ctx, forked.uuid, limit=50, newest_first=False).events
    ]
    assert messages[:3] == ["started scheduling", "schedule inputs", "schedule forced candidates"]
    assert not [message for message in messages if message.startswith("schedule at stage")]
    fleet_setup.assert_exact(db)

    # Its original constraints apply when it moves.
    reschedule_setup.runs(ctx, forked.uuid)
    assert reschedule_setup.chosen(choose_destination(ctx, forked.uuid)).node == "b"


def test_oversized_fork_is_refused_and_forced_fork_is_recorded(db: Database, ctx: Context) -> None:
    a = placement_setup.node(db, ctx, "a", cpus=2)
    source = running(ctx, {"cpus": 2})
    placement_setup.node(db, ctx, "b")

    refusal = refused(fork(ctx, source.uuid, body(cpus=2), by=FLEET))
    assert (refusal.code, refusal.stage) == ("out_of_capacity", "capacity_guard")
    assert refusal.extra["dimensions"] == {"cpus": 1}
    assert reschedule_setup.assert_replays(ctx, refusal.decision_id).outcome == "refused"
    assert fleet_setup.used(db, a) == (2, 64, 0, 1)
    fleet_setup.assert_exact(db)

    forced = made(fork(ctx, source.uuid, body(cpus=2), force=True, by=FLEET))
    assert forced.node == "a"
    (event,) = fleet_setup.events_of(db, FORCED)
    assert (event["object_id"], event["level"]) == (forced.uuid, "warning")
    assert json.loads(event["payload"])["forked_from"] == source.uuid
    assert reschedule_setup.event_of(db, forced.uuid, "instance placed")["enforce"] is False
    assert fleet_setup.used(db, a) == (4, 128, 0, 2)
    assert fleet_setup.unclaimed(db) == (4, 128, 0)
    fleet_setup.assert_exact(db, over_limit={"a"})


@pytest.mark.matrix
@pytest.mark.parametrize("scheduling", ["cordoned", "draining"])
def test_fork_on_ineligible_node_is_refused_unless_forced(db: Database, ctx: Context, scheduling: str) -> None:
    placement_setup.node(db, ctx, "a")
    source = running(ctx, {})
    set_scheduling(db, "a", scheduling, by=FLEET)

    refusal = refused(fork(ctx, source.uuid, body(), by=FLEET))
    assert refusal.code == "pin_ineligible"
    assert refusal.detail.startswith("node a is not eligible")
    assert scheduling in refusal.detail
    assert made(fork(ctx, source.uuid, body(), force=True, by=FLEET)).node == "a"
    fleet_setup.assert_exact(db)


def test_hard_claim_applies_to_forks(db: Database) -> None:
    ctx = placement_setup.context(db, claim_enforcement="hard")
    placement_setup.node(db, ctx, "a")
    fleet_setup.claim(db, limit=(1, 1024, 10))
    source = running(ctx, {})

    assert refused(fork(ctx, source.uuid, body(), by=FLEET)).code == "claim_exceeded"
    made(fork(ctx, source.uuid, body(), force=True, by=FLEET))
    assert fleet_setup.cluster(db)["overage_cpus"] == 1
    fleet_setup.assert_exact(db)


def test_retried_fork_gets_first_response(db: Database, ctx: Context) -> None:
    a = placement_setup.node(db, ctx, "a")
    source = running(ctx, {})
    key = RetryKey(namespace=fleet_setup.NAMESPACE, key="k", digest="d")

    first = made(fork(ctx, source.uuid, body(), retry_key=key, by=FLEET))
    assert fork(ctx, source.uuid, body(), retry_key=key, by=FLEET) == first
    assert fleet_setup.used(db, a)[3] == 2


def test_creating_or_moving_instance_cannot_be_forked(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    draft = placement_setup.created(ctx, {})
    with pytest.raises(Conflict, match="creating"):
        fork(ctx, draft.uuid, body(), by=FLEET)
    reschedule_setup.runs(ctx, draft.uuid)
    placement_setup.node(db, ctx, "b")
    reschedule_setup.chosen(choose_destination(ctx, draft.uuid, reason=Reason.MIGRATE))
    with pytest.raises(Conflict, match="moved"):
        fork(ctx, draft.uuid, body(), by=FLEET)


def test_concurrent_forks_never_exceed_limit(maria: Database, mariadb_ledger_url: str) -> None:
    ctx = placement_setup.context(maria)
    a = placement_setup.node(maria, ctx, "a", cpus=4)
    source = running(ctx, {})
    with rule_setup.racing(mariadb_ledger_url, 6) as racers:
        outcomes = racers.run(lambda own, _at: fork(own, source.uuid, body(), by=FLEET))

    placed = [one for one in outcomes if isinstance(one, Created)]
    assert len(placed) <= 3
    assert {one.code for one in outcomes if not isinstance(one, Created)} <= {"out_of_capacity", "placement_busy"}
    assert fleet_setup.used(maria, a)[0] == 1 + len(placed)
    fleet_setup.assert_exact(maria)
