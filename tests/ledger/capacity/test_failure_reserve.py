"""`SURVIVE=node` at admission: the guard, and its agreement with decisions, dry runs and capacity counts."""

import random
import uuid
from dataclasses import replace

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import admission, failure_reserve
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.claims import claim_grants
from fleet.ledger.nodes import samples
from fleet.ledger.plan import Postponed
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, Stage
from fleet.model.capacity.resources import DIMENSIONS, Amounts
from fleet.model.request import InstanceRequest, Reason
from fleet.placement.stages import failure_reserve as stage
from fleet.services.explaining.explain import explain
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.monitoring.metrics import Gauges
from fleet.services.operations.creation.fork import fork
from fleet.services.scheduling import survival_proof
from fleet.services.scheduling.redaction import refusal_summary
from tests.support.api.views import scraped
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup
from tests.support.services.placement_setup import create, created, overtaken, refused
from tests.support.services.reschedule_setup import assert_replays, choose_destination, chosen, resize, running


def three_nodes(db):
    """Of their 30 vCPUs, 20 are outside the reserve."""
    ctx = placement_setup.context(db, survive="node")
    return ctx, [placement_setup.node(db, ctx, name, cpus=10) for name in "abc"]


def on(ctx, node, cpus):
    return running(ctx, {"cpus": cpus, "placement": {"node": node}}).uuid


def shape(cpus):
    return InstanceRequest(cpus=cpus, memory_mb=64)


def plan(node_id, cpus, **more):
    made = fleet_setup.plan_of(fleet_setup.ask(node_id, cpus=cpus, **more))
    return replace(made, guards=replace(made.guards, keep_reserve=True))


def test_count_dry_run_create_and_replay_agree(db):
    ctx, _ = three_nodes(db)
    counted = capacity(ctx, NAMESPACE, shape(3)).summary()
    assert (counted["fits"], counted["on_nodes"], counted["binds"]) == (6, 9, "failure_reserve cpus")
    for _ in range(6):
        created(ctx, cpus=3)

    refusal = refused(create(ctx, cpus=3))

    assert (refusal.code, refusal.stage, refusal.transient) == ("out_of_capacity", "failure_reserve", True)
    assert refusal.detail.endswith("the failure reserve (SURVIVE=node) would lack 1 vCPU")
    assert explain(ctx, NAMESPACE, shape(3)).decision.summary == refusal.detail
    assert capacity(ctx, NAMESPACE, shape(3)).summary()["fits"] == 0
    assert_replays(ctx, refusal.decision_id)
    assert refusal_summary(refusal).endswith("would lack 1 vCPU")
    (gauge,) = (one for one in scraped(Gauges(db)) if one.name == "scheduler_capacity_cluster_reserve_headroom")
    assert gauge.samples[0].value == 2


def test_guard_refuses_after_an_outdated_decision(db):
    ctx, _ = three_nodes(db)
    on(ctx, "a", 10)

    refusal = refused(
        create(overtaken(ctx, lambda: on(placement_setup.process(db), "b", 6)), cpus=5, placement={"node": "c"})
    )

    assert refusal.stage == "failure_reserve"
    fleet_setup.assert_exact(db)


def test_batch_counts_as_a_whole(db):
    _, nodes = three_nodes(db)

    assert apply(db, [plan(node, 7) for node in nodes]) == [Postponed()] * 3
    assert apply(db, [plan(node, 10) for node in nodes[:2]]) == [Admitted(node) for node in nodes[:2]]


def test_only_the_local_disks_of_a_batch_need_a_reserve(db):
    shared = fleet_setup.node(db, cpus=10, disk_gb=1000, storage="nfs")
    a, b = (fleet_setup.node(db, cpus=10, disk_gb=100) for _ in range(2))

    def batch(local_gb):
        return apply(db, [plan(shared, 1, disk_gb=500), plan(a, 1, disk_gb=50), plan(b, 1, disk_gb=local_gb)])

    assert batch(51) == [Postponed()] * 3
    assert batch(50) == [Admitted(shared), Admitted(a), Admitted(b)]


@pytest.mark.parametrize("claimed", [False, True])
def test_concurrent_creates_on_different_nodes_cannot_both_take_the_rest(maria, mariadb_ledger_url, claimed):
    ctx, (_, b, c) = three_nodes(maria)
    on(ctx, "a", 10)
    for namespace in ("one", "two"):
        namespaces.ensure(maria, namespace)
        if claimed:  # then the two transactions write no common row
            fleet_setup.claim(maria, limit=(6, 1, 0), namespace=namespace)

    with open_transaction(maria) as conn:
        admission.grow(conn, [plan(b, 6, namespace="one")])
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.applied(db, plan(c, 6, namespace="two")))
        other.stands(maria)

    assert other.result().failing_stage is Stage.RESERVE


def test_resize_and_fork_are_checked_for_their_increase(db):
    ctx, _ = three_nodes(db)
    grows, source = on(ctx, "a", 2), on(ctx, "b", 1)
    for name in "a" * 8 + "b" * 5 + "c" * 2:  # small ones, so that only the sum can refuse
        on(ctx, name, 1)
    fleet_setup.execute(db, "UPDATE instances SET request = JSON_REMOVE(request, '$.placement')")

    copy = refused(fork(ctx, source, shape(3), by=FLEET))
    refusal = refused(resize(ctx, grows, Amounts(5, 64)))

    assert "failure reserve has no room: cpus (limit 20, used 18, requested 3)" in copy.detail
    assert "caller" not in {remedy.by for remedy in copy.remedies()}, "a fork cannot ask for less"
    assert refusal.remedies()[0].text.startswith("Ask for 4 vCPUs instead of 5")
    late = overtaken(ctx, lambda: on(placement_setup.process(db), "c", 1))
    assert refused(resize(late, source, Amounts(3, 64))).stage == "failure_reserve"
    assert chosen(resize(ctx, grows, Amounts(3, 64))).node != "a"


def test_moves_redirects_and_shrinking_work_without_a_reserve(db):
    ctx, _ = three_nodes(db)
    migrates, evacuates, shrinks, *_ = (on(ctx, "a", cpus) for cpus in (1, 1, 2, 1, 1, 1, 1, 1))
    samples.set_scheduling(db, "a", "cordoned", by=FLEET)
    draft = created(ctx)
    for name in "b" * 4 + "c" * 5:
        on(ctx, name, 1)
    refused(create(ctx))

    assert placement_setup.redirected(db, ctx, draft)
    chosen(choose_destination(ctx, migrates))
    chosen(choose_destination(ctx, evacuates, reason=Reason.EVACUATE))
    chosen(resize(ctx, shrinks, Amounts(1, 64)))


def test_claims_are_promised_and_kept_outside_the_reserve(db):
    ctx, _ = three_nodes(db)
    namespaces.ensure(db, "ci")
    assert (
        claim_grants.grant(db, "ci", Amounts(21, 999), 600, uuid=str(uuid.uuid4()), by=FLEET).code == "claim_capacity"
    )
    claim = claim_grants.grant(db, "ci", Amounts(16, 999), 600, uuid=str(uuid.uuid4()), by=FLEET)

    assert capacity(ctx, NAMESPACE, shape(1)).summary()["fits"] == 4
    assert refused(create(ctx, cpus=5)).detail == explain(ctx, NAMESPACE, shape(5)).charged_to["refuses"]["detail"]
    for _ in range(2):
        created(ctx, cpus=2)
    assert claim_grants.change(db, claim.uuid, {"cpus": 17}, by=FLEET).code == "claim_capacity"
    for _ in range(8):
        created(ctx, namespace="ci", cpus=2)
    assert refused(create(ctx, namespace="ci")).stage == "failure_reserve"


@pytest.mark.matrix
@pytest.mark.parametrize("first_storage", [None, "nfs"])
def test_guard_and_stage_compute_the_same_headroom(db, first_storage):
    """The guard sums in SQL and the stage in numpy. Compare them after each random change to a node."""
    ctx, draw = placement_setup.context(db), random.Random(1)
    for number, storage in enumerate([first_storage, first_storage, None, "nfs"]):
        sizes = {"cpus": draw.randint(4, 20), "disk_gb": draw.randint(20, 99), "storage": storage}
        node_id = placement_setup.node(db, ctx, f"n{number}", **sizes)
        fleet_setup.admitted(db, fleet_setup.ask(node_id, cpus=4, disk_gb=3))
        for _ in range(sized(12, soak=25)):
            values = {
                "state": draw.choice(["'active'"] * 8 + ["'missing'", "'error'"]),
                "scheduling": draw.choice(["'enabled'"] * 8 + ["'cordoned'", "'draining'"]),
                "counted": int(draw.random() < 0.9),
                "sample_at": now_us(db) - draw.choice([0] * 8 + [500 * 10**6]),
                **{f"limit_{name}": draw.choice(["NULL", 0, 5, 20, 30]) for name in DIMENSIONS},
                **{f"used_{name}": draw.randint(0, 12) for name in DIMENSIONS},
            }
            columns = ", ".join(f"{name} = {value}" for name, value in values.items())
            where = f"node_id = (SELECT id FROM nodes WHERE name = 'n{draw.randint(0, number)}')"
            fleet_setup.execute(db, f"UPDATE scheduler_node_capacity SET {columns} WHERE {where}")
            fleet_setup.execute(db, f"UPDATE node_metrics SET sample_at = {values['sample_at']} WHERE {where}")

            frame = placement_setup.process(db).views.peek().frame
            assert failure_reserve.read(db, 120).headroom == stage.headroom(frame), values


def test_nothing_is_computed_when_the_setting_is_off(db, monkeypatch):
    three_nodes(db)
    cluster_config.store(db, "SURVIVE", None, by=FLEET)
    monkeypatch.delattr(failure_reserve, "check")
    monkeypatch.delattr(stage, "headroom")
    monkeypatch.delattr(survival_proof, "proving")

    for name in "abc":
        on(placement_setup.process(db), name, 10)
