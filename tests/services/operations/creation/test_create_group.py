"""`POST /instances/batch`: all members or none."""

from dataclasses import replace

import pytest

from fleet.ledger.capacity import admission
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.history import decisions
from fleet.ledger.records.requests import group_turns
from fleet.model.access.actor import FLEET
from fleet.model.errors import Forbidden, GroupInProgress, NameTaken
from fleet.model.instances.instance_group import GroupRequest
from fleet.placement.formats.record import encode_decision
from fleet.services.access.authentication import Caller
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining.decisions import replay
from fleet.services.operations.creation import create_group as service
from fleet.services.operations.creation.create_group import create_group
from fleet.services.scheduling import group_candidates, group_search
from fleet.services.tasks import loss_report
from tests.support.api.api_client import client_for
from tests.support.databases import error_injection
from tests.support.ledger import fleet_setup, network_setup
from tests.support.ledger.fleet_setup import NAMESPACE, charged_to, execute, rows
from tests.support.ledger.quota_setup import set_quota
from tests.support.rigs.pooled_fleet import SIZE, PooledFleet
from tests.support.services import placement_setup

KEY = RetryKey(namespace=NAMESPACE, key="key", digest="digest")


@pytest.fixture(autouse=True)
def patient_searches(monkeypatch):
    monkeypatch.setattr(service, "PLANNING_SECONDS", 60.0)
    monkeypatch.setattr(group_search, "REMEDY_SECONDS", 60.0)


def fleet(db, racks="aab", cpus=4, **config):
    ctx = placement_setup.context(db, **config)
    for number, rack in enumerate(racks):
        placement_setup.node(db, ctx, f"host{number}", {"rack": rack}, cpus=cpus)
    return ctx


def body(count, apart="", **fields):
    return {"instance": {"name": "web", "cpus": 1, "memory_mb": 64, **fields}, "count": count, "apart": apart}


def create(ctx, count, apart="", key=None, **fields):
    return create_group(ctx, NAMESPACE, GroupRequest.model_validate(body(count, apart, **fields)), key, by=FLEET)


def tenant(ctx):
    client = client_for(ctx, lambda: Caller(namespace=NAMESPACE, key="test"))

    def post(document, status, **headers):
        response = client.post("/instances/batch", json=document, headers=headers)
        assert response.status_code == status, response.text
        return response.json()

    return post


def advice(refusal):
    return [remedy.text for remedy in refusal.remedies()]


def assert_replays(db, group, over_limit=()):
    for member in group.members:
        row = decisions.get(db, member.decision_id)
        assert encode_decision(replay(db, row)) == row.record
        assert row.summary.startswith(f"{member.node} ")
    fleet_setup.assert_exact(db, over_limit=over_limit)


@pytest.mark.parametrize(
    ("racks", "count", "apart"), [("a", 1, ""), ("aab", 12, ""), ("a" * 20, 9, ""), ("abc" * 9, 3, "rack")]
)
def test_members_are_ordinary_creates_whose_decisions_replay(db, racks, count, apart):
    woken = []
    group = create(replace(fleet(db, racks), wake=woken.append), count, apart)

    names = {row["uuid"]: row["name"] for row in rows(db, "SELECT uuid, name FROM instances")}
    assert [names[member.uuid] for member in group.members] == [f"web-{nth + 1}" for nth in range(count)]
    assert [wake.operation_uuid for wake in woken] == [member.operation_id for member in group.members]
    assert_replays(db, group)


def test_refusal_and_dry_run_say_how_many_fit_and_name_no_hidden_node(db):
    post = tenant(fleet(db, show_nodes_to_tenants="false"))

    for dry_run in (True, False):
        problem = post(body(8, cpus=2) | {"dry_run": dry_run}, 507)
        assert (problem["count"], problem["fits"], problem["exact"]) == (8, 6, True)
        assert problem["detail"].startswith("Only 6 of the 8 instances would fit")
        assert problem["brief"]["cause"].startswith("Only 6 of the 8 instances would fit")
        texts = [remedy["text"] for remedy in problem["remedies"]]
        assert texts[:2] == ["Ask for 6 instances instead of 8.", "Ask for 1 vCPU instead of 2."]
        assert texts[-1].startswith("Register two nodes, each with room for at least 2 vCPUs")
        assert "host" not in str(problem)
    assert "host" not in str(post(body(6, cpus=2) | {"dry_run": True}, 200))
    assert not rows(db, "SELECT uuid FROM instances")

    answer = post(body(3, "node"), 201, **{"Idempotency-Key": "once"})
    assert answer["tag"] == "group=web"
    assert post(body(3, "node"), 201, **{"Idempotency-Key": "once"}) == answer
    post(body(2, "node"), 422, **{"Idempotency-Key": "once"})
    assert len(charged_to(db)) == 3


def test_invalid_groups_change_nothing(db):
    post = tenant(fleet(db))
    cases = [
        ("count", body(0)),
        ("count", body(201)),
        ("count", body(200, user_data="#!" + "x" * 15_000)),
        ("apart", body(2, "a rack")),
        ("apart", body(2, "node", tags=list(map(str, range(64))))),
        ("instance.name", body(10, name="x" * 61)),
        ("instance.wait_for_capacity_seconds", body(2, wait_for_capacity_seconds=5)),
        ("instance.make_room", body(2, make_room=True)),
    ]
    for field, document in cases:
        assert [error["field"] for error in post(document, 400)["errors"]] == [field]
    namespaces.ensure(db, "other")
    post(body(2, namespace="other"), 404)
    assert not charged_to(db)


@pytest.mark.parametrize("matching", ["enforced", "preferred"])
def test_apart_holds_in_racks_of_any_size_and_for_later_members(db, monkeypatch, matching):
    monkeypatch.setattr(admission, "BATCH_TOPOLOGY_NODES_MAX", 1)
    ctx = fleet(db, "aabc", affinity_matching=matching)

    refusal = create(ctx, 4, "rack")
    assert (refusal.code, refusal.extra["fits"], refusal.extra["exact"]) == ("affinity_unsatisfied", 3, True)
    assert "Keep the members apart by node instead of by rack." in advice(refusal)
    assert "placement_rules" not in str(advice(refusal))
    assert advice(refusal)[-1].endswith("with a rack of its own.")

    first = create(ctx, 2, "rack")
    assert (service.ONLY_PREFERRED in first.warnings) == (matching == "preferred")
    assert create(ctx, 2, "rack", name="more", tags={"group": "web"}).extra["fits"] == 1


def test_shared_storage_is_filled_to_its_largest_limit(db):
    ctx = placement_setup.context(db, placement_strategy="spread")
    for name, disk_gb in {"a": 30, "b": 20, "c": 10}.items():
        placement_setup.node(db, ctx, name, disk_gb=disk_gb, storage="nfs")

    group = create(ctx, 3, "node", disk_gb=10)

    assert [member.node for member in group.members] == ["c", "b", "a"]
    assert_replays(db, group, over_limit=("b", "c"))  # as after single creates in this order


def test_hard_claim_limits_the_count(db):
    ctx = fleet(db, claim_enforcement="hard")
    fleet_setup.claim(db, limit=(3, 10_000, 10))

    refusal = create(ctx, 5)

    assert (refusal.code, refusal.extra["fits"]) == ("claim_exceeded", 3)
    assert advice(refusal) == ["Ask for 3 instances instead of 5.", "Grow the namespace's claim from 3 to 5 vCPUs."]
    assert len(create(ctx, 3).members) == 3


def test_quota_limits_the_count(db):
    ctx = fleet(db)
    set_quota(db, instances=2)

    refusal = create(ctx, 5)

    assert (refusal.code, refusal.extra["fits"]) == ("quota_exceeded", 2)
    assert "from 2 to 5" in advice(refusal)[1]
    assert len(create(ctx, 2).members) == 2


@pytest.mark.parametrize("networks", [[], ["prod"]])
def test_range_limits_the_count_and_each_member_gets_an_address(db, networks):
    ctx = placement_setup.context(db)
    network_setup.host(ctx, "a", "lan")
    network_setup.define(ctx, **network_setup.THREE)
    post = tenant(ctx)

    for dry_run in (True, False):
        problem = post(body(5, networks=networks) | {"dry_run": dry_run}, 507)
        assert (problem["code"], problem["fits"], problem["exact"]) == ("range_full", 3, True)
        assert problem["remedies"][1]["text"] == "Widen the range of network prod from 3 to 5 addresses."

    group = create(ctx, 3, networks=networks)
    assert [network_setup.address_of(ctx, member) for member in group.members] == [f"192.0.2.1{n}" for n in range(3)]
    assert_replays(db, group)


def test_members_beyond_a_range_go_to_nodes_with_another_default_network(db):
    ctx = placement_setup.context(db, placement_strategy="spread")
    network_setup.host(ctx, "a", "lan")
    network_setup.host(ctx, "b", "other")
    network_setup.define(ctx, **network_setup.THREE)

    assert [member.node for member in create(ctx, 10).members].count("a") == 3


def test_network_that_is_restricted_meanwhile_gets_no_member(db):
    ctx = placement_setup.context(db)
    namespaces.ensure(db, "other")
    network_setup.host(ctx, "a", "open", "lan")
    admin = placement_setup.process(db)
    overtaken = placement_setup.overtaken(ctx, lambda: network_setup.define(admin, namespaces=["other"]))

    with pytest.raises(Forbidden):
        create(overtaken, 2, networks=["lan"])
    assert not charged_to(db)


def test_members_with_disks_in_a_pool_get_their_guests(db, tmp_path):
    site = PooledFleet(db, tmp_path)
    member = SIZE | {"pool": "bulk"}

    assert site.call("POST", "/instances/batch", 507, instance=member, count=4)["fits"] == 3
    answer = site.call("POST", "/instances/batch", instance=member, count=3)

    assert [site.charged(made["uuid"]) for made in answer["instances"]] == [(0, 30)] * 3


def test_advisory_claim_warns_once_with_the_final_use(db):
    ctx = fleet(db)
    fleet_setup.claim(db, limit=(2, 10_000, 10))

    (warning,) = create(ctx, 5, key=KEY).warnings

    assert "5 of 2 vCPUs" in warning
    assert create(ctx, 5, key=KEY).warnings == [warning]


def test_group_strands_no_instance_and_admits_that_it_may_miss_a_solution(db):
    ctx = fleet(db, cpus=5, survive="node")

    refusal = create(ctx, 3, cpus=3)  # the sums would allow it

    assert (refusal.stage, refusal.extra["fits"], refusal.extra["exact"]) == ("failure_reserve", 2, False)
    assert "may have missed a solution" in refusal.detail
    assert_replays(db, create(ctx, 2, cpus=3))
    losses = loss_report.report(ctx, "node", 3)["items"]
    assert all(restart["to"] for loss in losses for restart in loss["instances"])


@pytest.mark.parametrize("rival", [{"cpus": 4}, {"tags": {"group": "web"}}])
def test_group_that_loses_a_node_after_its_plan_leaves_nothing(db, rival):
    ctx = fleet(db)
    overtaken = placement_setup.overtaken(ctx, lambda: placement_setup.created(placement_setup.process(db), rival))

    assert create(overtaken, 3, "node", KEY).extra["fits"] == 2

    assert len(rows(db, "SELECT uuid FROM instances")) == 1
    assert not rows(db, "SELECT 1 FROM idempotency_keys")
    fleet_setup.assert_exact(db)


def test_name_that_is_taken_meanwhile_refuses_the_whole_group(db):
    ctx = fleet(db)
    overtaken = placement_setup.overtaken(ctx, lambda: placement_setup.created(ctx, name="web-2"))

    with pytest.raises(NameTaken, match="web-2"):
        create(overtaken, 3)

    assert len(charged_to(db)) == 1


def test_namespace_places_one_group_at_a_time(db):
    ctx = fleet(db)
    namespaces.ensure(db, "other")

    def in_another_process():
        other = placement_setup.process(db)
        with pytest.raises(GroupInProgress):
            create(other, 2)
        create_group(other, "other", GroupRequest.model_validate(body(2)), by=FLEET)

    create(placement_setup.overtaken(ctx, in_another_process), 2)
    assert group_turns.take(db, NAMESPACE, "a process that dies")
    execute(db, "UPDATE group_turns SET expires_at = 1")
    create(ctx, 2, name="db")

    assert len(charged_to(db)) == 6
    assert not rows(db, "SELECT 1 FROM group_turns")


def test_expired_key_can_be_used_again(db):
    ctx = fleet(db)
    create(ctx, 2, key=KEY)
    execute(db, "UPDATE idempotency_keys SET created_at = 1")

    assert create(ctx, 2, key=KEY, name="db") == create(ctx, 2, key=KEY, name="db")
    assert len(charged_to(db)) == 4


def test_member_whose_view_is_not_stored_can_still_be_shown(db, monkeypatch):
    monkeypatch.setattr(group_candidates, "REPLAY_BYTES_MAX", 0)
    ctx = fleet(db)
    member = create(ctx, 2, "node").members[1]
    client = client_for(ctx)

    assert decisions.get(db, member.decision_id).base_id is None
    assert client.get(f"/instances/{member.uuid}/events").status_code == 200
    assert client.get("/decisions").status_code == 200


@pytest.mark.parametrize("after", [False, True])
def test_connection_lost_at_any_step_admits_the_group_once(maria, injector, after):
    node_id = fleet_setup.node(maria, cpus=100)

    def admit():
        return service.apply_all(maria, [fleet_setup.plan_of(fleet_setup.ask(node_id)) for _ in range(3)])

    for step in range(injector.count(admit)):
        before = len(charged_to(maria))
        with injector.at(step, error_injection.lost(after=after)):
            assert len(admit()) == 3
        assert injector.struck
        assert len(charged_to(maria)) == before + 3
    fleet_setup.assert_exact(maria)
