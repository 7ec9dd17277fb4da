"""`SURVIVE=node` refuses growth that would strand an instance, although the sum of free capacity allows it."""

import pytest

from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.instances.update import InstanceUpdate
from fleet.model.request import InstanceRequest
from fleet.placement.moves import stranding
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining.explain import explain
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.fork import fork
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.scheduling import survival_proof as survival
from fleet.services.scheduling.redaction import refusal_summary
from fleet.services.tasks.loss_report import report
from tests.support.databases.row_locks import Other
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.services import placement_setup
from tests.support.services.placement_setup import create, created, refused
from tests.support.services.reschedule_setup import assert_replays, chosen, resize, running

APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}


def on(ctx, node, cpus, **more):
    uuid = running(ctx, {"cpus": cpus, "placement": {"node": node}, **more}).uuid
    fleet_setup.execute(ctx.database, "UPDATE instances SET request = JSON_REMOVE(request, '$.placement.node')")
    return uuid


def nodes(db, names, **config):
    ctx = placement_setup.context(db, survive="node", **config)
    for name in names:
        placement_setup.node(db, ctx, name, cpus=10)
    return ctx


def large_guest_with_two_ways_out(db):
    """The guest of 8 vCPUs on `a` can restart on `b` or `c` while that node uses at most 2. The sum allows 22 more."""
    ctx = nodes(db, "abcd")
    on(ctx, "a", 8, name="large")
    on(ctx, "d", 3)
    return ctx


def survives(ctx):
    return report(ctx, "node", 1000)["has_room"]


def messages(db, uuid):
    return [row["message"] for row in fleet_setup.rows(db, "SELECT message FROM events WHERE object_id = :id", id=uuid)]


def test_create_takes_another_node_before_it_is_refused(db):
    ctx = large_guest_with_two_ways_out(db)
    on(ctx, "b", 3)

    elsewhere = created(placement_setup.process(db), cpus=3, strategy="balanced")
    refusal = refused(create(ctx, cpus=3, placement={"node": "c"}))

    assert elsewhere.node != "c"
    assert placement_setup.walk_of(db, elsewhere.decision_id)[0]["node"] == "c"
    assert (refusal.code, refusal.stage, refusal.transient) == ("out_of_capacity", "failure_reserve", True)
    assert refusal_summary(refusal) == f"out_of_capacity; {survival.REFUSALS[survival.Unproven.STRANDS_ANOTHER]}"
    assert_replays(ctx, refusal.decision_id)
    assert survives(ctx)


def test_create_that_would_strand_itself_is_refused(db):
    ctx = nodes(db, "abc")
    for name in "ab":
        on(ctx, name, 1, tags={"role": "db"})

    assert "to restart it" in refused(create(ctx, placement_rules=[APART])).detail


def test_preferred_affinity_gives_way(db):
    ctx = large_guest_with_two_ways_out(db)
    on(ctx, "b", 3)
    on(ctx, "c", 1, tags=["friend"])

    made = created(ctx, cpus=3, affinity={"prefer_with_tag": ["friend"]})

    assert made.node != "c"
    assert_replays(ctx, made.decision_id)


def test_fork_is_refused_unless_forced_and_resize_moves_away(db):
    ctx = large_guest_with_two_ways_out(db)
    on(ctx, "b", 3)
    small = on(ctx, "c", 2)
    copy = InstanceRequest(cpus=1, memory_mb=64)

    assert refused(fork(ctx, small, copy, by=FLEET)).stage == "failure_reserve"
    assert chosen(resize(ctx, small, Amounts(3, 64))).node in "bd"
    assert isinstance(fork(ctx, on(ctx, "b", 1), InstanceRequest(cpus=9, memory_mb=64), force=True, by=FLEET), Created)


def test_resize_that_would_strand_itself_is_refused(db):
    ctx = nodes(db, "abcd")
    uuid = on(ctx, "a", 6)
    for name in "bcd":
        on(ctx, name, 3)

    assert refused(resize(ctx, uuid, Amounts(8, 64))).stage == "failure_reserve"
    assert chosen(resize(ctx, uuid, Amounts(7, 64))).node == "a"


def test_batch_is_proven_as_a_whole(db):
    ctx = large_guest_with_two_ways_out(db)
    creates = [
        WaitingCreate(NAMESPACE, InstanceRequest(cpus=3, memory_mb=64, placement={"node": name}), by=FLEET)
        for name in "bc"
    ]
    small = [WaitingCreate(NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, placement={"node": "d"}), by=FLEET)] * 2

    first, second = (result() for result in create_batch(ctx, creates))

    assert isinstance(first, Created)
    assert refused(second).stage == "failure_reserve"
    assert [result.node for result in create_batch(ctx, small)] == ["d", "d"]


def test_waiting_create_waits_until_it_strands_nobody(db):
    ctx = large_guest_with_two_ways_out(db)
    on(ctx, "b", 3)
    waiting = created(ctx, cpus=3, placement={"node": "c"}, wait_for_capacity_seconds=600)
    WaitQueue(ctx).advance()
    assert instances.get(db, waiting.uuid).state == "pending"

    placement_setup.node(db, ctx, "e", cpus=10)
    WaitQueue(ctx).advance()

    assert instances.get(db, waiting.uuid).node == "c"


def test_instance_without_a_second_node_gets_a_warning_and_blocks_nobody(db):
    ctx = nodes(db, "ab")
    placement_setup.node(db, ctx, "special", {"disk": "nvme"}, cpus=10)

    request = InstanceRequest(cpus=1, memory_mb=64, placement={"labels": {"disk": "nvme"}})
    key = RetryKey(namespace=NAMESPACE, key="key", digest="digest")

    assert explain(ctx, NAMESPACE, request).warnings == (survival.WARNING,)
    alone = create_instance(ctx, NAMESPACE, request, key, by=FLEET)
    others = [created(ctx, placement={"node": name}) for name in ("a", "special")]

    assert alone.warnings == create_instance(ctx, NAMESPACE, request, key, by=FLEET).warnings == (survival.WARNING,)
    assert others[1].warnings == ()
    assert chosen(resize(ctx, on(ctx, "special", 1, placement={"labels": {"disk": "nvme"}}), Amounts(2, 64))).warnings
    assert survival.UNPROTECTED in messages(db, alone.uuid)
    assert survival.UNPROTECTED not in messages(db, others[1].uuid)
    assert [loss["stranded"] for loss in report(ctx, "node", 9)["items"]] == [0, 0, 2]


@pytest.mark.parametrize("rules", [[APART], []])
def test_replica_that_only_siblings_strand_is_admitted_with_a_warning(db, rules):
    ctx = nodes(db, "abc")
    for name in "ab":
        assert created(ctx, tags={"role": "db"}, placement_rules=[APART], placement={"node": name}).warnings == ()
    request = InstanceRequest(cpus=1, memory_mb=64, tags={"role": "db"}, placement_rules=rules, placement={"node": "c"})
    key = RetryKey(namespace=NAMESPACE, key="key", digest="digest")

    assert explain(ctx, NAMESPACE, request).warnings == (survival.REPLICA_WARNING,)
    for _ in range(2):
        assert create_instance(ctx, NAMESPACE, request, key, by=FLEET).warnings == (survival.REPLICA_WARNING,)
    assert created(ctx).warnings == ()


def test_replica_is_refused_if_the_node_without_a_sibling_only_lacks_room(db):
    ctx = nodes(db, "abc")
    for _ in range(3):
        on(ctx, "c", 2)
    replica = {"tags": {"role": "db"}, "placement_rules": [APART]}
    on(ctx, "a", 1, **replica)

    refusal = refused(create(ctx, cpus=5, **replica))

    assert refusal.detail == survival.REFUSALS[survival.Unproven.STRANDS_ITSELF]


def test_dry_run_names_the_node_of_the_create_or_its_refusal(db):
    ctx = large_guest_with_two_ways_out(db)
    on(ctx, "b", 3)
    pinned = InstanceRequest(cpus=3, memory_mb=64, placement={"node": "c"})

    elsewhere = explain(ctx, NAMESPACE, InstanceRequest(cpus=3, memory_mb=64, strategy="balanced"))

    assert "c" not in elsewhere.as_dict()["ranked"]
    assert elsewhere.charged_to["refuses"] is None
    assert (
        explain(ctx, NAMESPACE, pinned).charged_to["refuses"]["detail"]
        == refused(create(ctx, pinned.model_dump(exclude_defaults=True))).detail
    )


@pytest.mark.matrix
@pytest.mark.parametrize("dry_run", [False, True])
def test_update_that_strands_an_instance_warns(db, dry_run):
    ctx = nodes(db, "ab")
    placement_setup.node(db, ctx, "special", {"disk": "nvme"}, cpus=10)
    on(ctx, "a", 1, placement_rules=[APART])
    on(ctx, "b", 1, tags={"role": "db"})
    uuid = on(ctx, "special", 1)

    def warnings(**wanted):
        return update_instance(
            ctx, uuid, None, InstanceUpdate.model_validate({**wanted, "dry_run": dry_run}), by=FLEET
        ).warnings

    assert warnings(tags={"role": "web"}) == []
    assert warnings(tags={"role": "db"}) == [survival.UPDATE_WARNINGS[survival.Unproven.STRANDS_ANOTHER]]
    assert warnings(placement={"labels": {"disk": "nvme"}}) == [survival.WARNING]
    assert warnings(protected=True) == ([survival.WARNING] if dry_run else [])  # else it is stranded already


def test_create_sees_an_update_of_another_process(db):
    ctx = nodes(db, "abc")
    uuid = on(ctx, "a", 1)
    on(ctx, "b", 1, tags={"role": "db"})
    update_instance(
        placement_setup.process(db), uuid, None, InstanceUpdate.model_validate({"placement_rules": [APART]}), by=FLEET
    )

    assert refused(create(ctx, tags={"role": "db"}, placement={"node": "c"})).stage == "failure_reserve"


def test_placement_is_busy_when_the_time_for_planning_runs_out(db, monkeypatch):
    ctx = large_guest_with_two_ways_out(db)
    monkeypatch.setattr(survival, "PLANNING_SECONDS", 0)

    refusal = refused(create(ctx, placement={"node": "b"}))

    assert (refusal.code, refusal.transient) == ("placement_busy", True)
    assert len(instances.listing(db, None, 9)) == 2


@pytest.mark.parametrize("claimed", [False, True])
def test_concurrent_creates_cannot_each_take_one_of_two_ways_out(maria, mariadb_ledger_url, claimed):
    ctx = large_guest_with_two_ways_out(maria)
    if claimed:  # then neither is charged to the cluster's row
        fleet_setup.claim(maria, limit=(20, 9999, 0), namespace=NAMESPACE)
    others = []

    def before_commit(point):
        """The other process proves its create while this one is written but not committed."""
        if point == "api_after_node_guard_before_commit" and not others:
            body = {"cpus": 3, "placement": {"node": "c"}}
            others.append(Other(mariadb_ledger_url, lambda db: create(placement_setup.process(db), body)))
            others[0].stands(maria)

    maria.fault = before_commit
    created(ctx, cpus=3, placement={"node": "b"})

    assert refused(others[0].result()).stage == "failure_reserve"
    assert survives(ctx)


class TestLargeFleet:
    """With 48 nodes, the bound covers six growths that a process has not seen."""

    @pytest.fixture
    def ctx(self, db, monkeypatch):
        ctx = nodes(db, [f"n{number}" for number in range(46)])
        for name in ("x", "y"):
            placement_setup.node(db, ctx, name, {"disk": "nvme"}, cpus=10)
        monkeypatch.setattr("fleet.services.base.guest_cache.REUSE_SECONDS", 600)
        return ctx

    def test_roomy_fleet_is_not_planned(self, ctx, monkeypatch):
        monkeypatch.delattr(stranding, "plan_restarts")
        monkeypatch.delattr(stranding, "is_room_certain")

        for _ in range(8):
            created(ctx, cpus=2)
            created(ctx, tags={"role": "db"}, placement_rules=[APART])

    def test_proof_by_the_bound_is_outdated_by_a_scarce_instance_that_it_has_not_seen(self, db, ctx, monkeypatch):
        prove = survival.Proven.added_to

        def overtaken(proven, plan):
            monkeypatch.undo()
            assert not proven.proof.is_tight
            created(placement_setup.process(db), cpus=8, placement={"node": "x", "labels": {"disk": "nvme"}})
            return prove(proven, plan)

        monkeypatch.setattr(survival.Proven, "added_to", overtaken)

        assert refused(create(ctx, cpus=3, placement={"node": "y"})).stage == "failure_reserve"

    @pytest.mark.matrix
    @pytest.mark.parametrize(("unseen", "proofs"), [(5, 1), (6, 2)])
    def test_proof_by_the_bound_holds_for_a_window_of_growths(self, db, ctx, monkeypatch, unseen, proofs):
        prove = survival.Proven.added_to
        own = []

        def overtaken(proven, plan):
            if plan.instance.request.name == "slow":
                own.append(proven)
                other = placement_setup.process(db)
                for _ in range(unseen if len(own) == 1 else 0):
                    created(other)
            return prove(proven, plan)

        monkeypatch.setattr(survival.Proven, "added_to", overtaken)
        created(ctx, name="slow")

        assert len(own) == proofs
