"""Counts, dry runs, remedies, replays and proofs for guests with data disks agree with the real guard."""

import random
from dataclasses import asdict, replace
from decimal import Decimal

import pytest

from fleet.ledger.capacity import charges
from fleet.ledger.nodes import node_registry, samples, supplies, view_rows
from fleet.ledger.records import instances
from fleet.ledger.records.history import decisions
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.disks import Disk
from fleet.model.errors import InvalidRequest
from fleet.model.nodes.sample import SampleIn
from fleet.model.request import InstanceRequest, Reason
from fleet.model.storage import disk_actions
from fleet.model.storage.disk_actions import DiskAction
from fleet.model.storage.storage_pools import PoolSample
from fleet.model.tasks.task import Task, TaskKind
from fleet.model.tasks.task_params import VerdictDetails
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.edits import updated
from fleet.services.base.declared_resources import require_declared
from fleet.services.explaining.decisions import replay_last
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.scheduling import redaction
from fleet.services.tasks import drain, loss_report, restart_plan
from fleet.simulation.backtest import model_fleet
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.placement.move_planning import disks, random_disks, random_pools
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup


def node(ctx, name, **pools):
    """Each pool is a size and a storage. The size 0 is offline."""
    node_id = fleet_setup.register(ctx.database, name, backend="simulated")
    measured = {
        pool: asdict(
            PoolSample(storage=storage, total_gb=size_gb, foreign_gb=0, offline="" if size_gb else "/srv hangs")
        )
        for pool, (size_gb, storage) in pools.items()
    }
    metrics = fleet_setup.figures(**{**placement_setup.ROOM, "disk_gb": 40}, storage_pools=measured)
    samples.publish(ctx.database, [SampleIn(name, metrics)], ctx.configuration())
    return node_id


def request_with(data_disks):
    return InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, "disk_gb": 3, "data_disks": data_disks})


def create(ctx, request):
    return placement_setup.create(ctx, request.model_dump(exclude_defaults=True))


def changed(request, remedy, more=0):
    return updated(
        request, {change["field"]: change["to"] + more if more else change["to"] for change in remedy.change}
    )


def random_fleet(ctx, draw):
    offered = [{"bulk": (30, "bulk-1"), "fast": (30, "")}, *(random_pools(draw) for _ in range(3))]
    return {f"n{number}": node(ctx, f"n{number}", **pools) for number, pools in enumerate(offered)}


def outgrown_by_peers(db, node_ids):
    """Yield the nodes with disks in a shared pool that a node with a higher limit has filled beyond theirs."""
    offered = supplies.of_nodes(db, list(node_ids.values()))
    within_a_limit = {supply.shared for own in offered.values() for supply in own if supply.used <= supply.total}
    for name, node_id in node_ids.items():
        held = {holding.shared for charge in charges.with_holdings(db, node_id) for holding in charge.holdings}
        exceeded = {
            supply.shared for supply in offered.get(node_id, ()) if supply.shared and supply.used > supply.total
        }
        if held & exceeded & within_a_limit:
            yield name


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(sized(4, soak=200)))
def test_count_dry_run_and_remedies_agree_with_creates(db, seed):
    draw = random.Random(seed)
    ctx = placement_setup.context(db)
    node_ids = random_fleet(ctx, draw)
    request = request_with(random_disks(draw))
    counted = capacity(ctx, NAMESPACE, request)
    names = {need.name for need in request.needs}

    def tightness(at):
        shared = [supply for supply in counted.frame.supplies.of_node(at) if supply.shared and supply.name in names]
        return min(
            (supply.free // need.amount for supply in shared for need in request.needs if need.accepts(supply)),
            default=0,
        )

    for at in sorted(range(len(counted.frame)), key=tightness):
        pinned = updated(request, {"placement.node": counted.frame.nodes.names[at]})
        for _ in range(counted.found.counts[at]):
            assert isinstance(create(ctx, pinned), Created)

    placement_setup.refused(create(ctx, request))
    for remedy in explain(ctx, NAMESPACE, request).remedies:
        if remedy.by == "caller":
            assert explain(ctx, NAMESPACE, changed(request, remedy)).remedies is None
    assert replay_last(db, 100).differing == {}
    fleet_setup.assert_exact(db, over_limit=outgrown_by_peers(db, node_ids))


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(sized(4, soak=200)))
def test_stage_and_guard_agree_on_each_destination(db, seed):
    draw = random.Random(seed)
    ctx = placement_setup.context(db)
    node_ids = random_fleet(ctx, draw)
    outcomes = [create(ctx, request_with(random_disks(draw))) for _ in range(8)]
    fleet_setup.execute(db, "UPDATE instances SET state = 'running'")
    for made in (outcome for outcome in outcomes if isinstance(outcome, Created)):
        instance = instances.get(db, made.uuid)
        request = request_with(instance.request["data_disks"])
        ranked = explain_again(ctx, made.uuid, Reason.MIGRATE).decision.ranked
        for name in sorted(node_ids.keys() - {instance.node}):
            size = {"memory_mb": 64, "disk_gb": request.amounts().disk_gb, "resources": request.needs}
            outcome = fleet_setup.begin(db, fleet_setup.ask(node_ids[name], instance_uuid=made.uuid, **size))
            assert isinstance(outcome, Admitted) == (name in ranked), (name, request.data_disks, outcome)
            if isinstance(outcome, Admitted):
                fleet_setup.abort(db, made.uuid, "only a try")
    fleet_setup.assert_exact(db, over_limit=outgrown_by_peers(db, node_ids))


def test_unknown_pool_is_invalid_everywhere(db):
    ctx = placement_setup.context(db)
    node(ctx, "n1", bulk=(0, ""))
    request = request_with(disks(bluk=1))
    problem = "no node has a storage pool called bluk.*did you mean bulk"

    refusal = placement_setup.refused(create(ctx, request))

    assert refusal.code == explain(ctx, NAMESPACE, request).decision.code == "invalid_request"
    assert "did you mean bulk" in redaction.refusal_summary(refusal)
    with pytest.raises(InvalidRequest, match=problem):
        capacity(ctx, NAMESPACE, request)
    with pytest.raises(InvalidRequest, match=problem):
        require_declared(db, "limit_resources", ["pool/bluk"], known=())


def test_tenant_learns_that_a_pool_is_offline_but_not_where_or_why(db):
    ctx = placement_setup.context(db)
    node(ctx, "secret", bulk=(0, ""))
    dry_run = explain(ctx, NAMESPACE, request_with(disks(bulk=1))).as_dict(10)

    shown = redaction.decision(dry_run)

    assert "pool bulk is offline on secret (/srv hangs)" in dry_run["summary"]
    assert "pool bulk is offline" in shown["summary"]
    assert "secret" not in str(shown)
    assert "/srv" not in str(shown)


@pytest.mark.parametrize("pool", ["default", "bulk"])
def test_claim_suggests_the_largest_disk_that_it_admits(db, pool):
    ctx = placement_setup.context(db, claim_enforcement="hard")
    node(ctx, "n1", bulk=(99, ""))
    fleet_setup.claim(db, limit=(10, 1000, 11))
    fleet_setup.execute(db, "UPDATE namespace_claims SET limit_resources = :quota", quota='{"pool/bulk": 8}')
    request = request_with(disks(**{pool: 20}))

    remedy = explain(ctx, NAMESPACE, request).remedies[0]

    assert remedy.advice == f"Ask for 8 GiB for the disk {pool} instead of 20."
    placement_setup.refused(create(ctx, changed(request, remedy, more=1)))
    assert isinstance(create(ctx, changed(request, remedy)), Created)


def test_survival_keeps_room_in_a_local_pool_and_none_in_a_shared_one(db):
    ctx = placement_setup.context(db, survive="node")
    for name in ("n1", "n2"):
        node(ctx, name, bulk=(20, ""), fast=(20, "nfs"))
    for _ in range(2):
        assert create(ctx, request_with(disks(default=15, bulk=10, fast=10))).warnings == ()

    assert placement_setup.refused(create(ctx, request_with(disks(bulk=1)))).stage == "failure_reserve"
    report = loss_report.report(ctx, "node", 10)
    assert report["has_room"]
    lost = [restart["lost_disks"] for loss in report["items"] for restart in loss["instances"]]
    assert lost == [["root", "default", "bulk"]] * 2


def fleet_with_guests(db, own, other):
    """Three guests on n0 have 10 GiB each in `bulk`."""
    ctx = placement_setup.context(db)
    node(ctx, "n0", bulk=own)
    uuids = [create(ctx, request_with(disks(default=9, bulk=10))).uuid for _ in range(3)]
    fleet_setup.execute(db, "UPDATE instances SET state = 'running'")
    fleet_setup.execute(db, "DELETE FROM operations")
    for name in ("n1", "n2"):
        node(ctx, name, bulk=other)
    return ctx, uuids


def test_drain_counts_a_shared_pool_once(db):
    ctx, _ = fleet_with_guests(db, (30, ""), (25, "nfs"))

    moves = drain.preview(ctx, "n0").moves

    assert [move.state for move in moves] == ["planned", "planned", "waiting"]
    assert moves[2].why.endswith("12 GiB of disk and 10 GiB of disk in pool bulk")


def test_restart_plan_takes_room_only_for_what_a_restore_adds(db):
    ctx, uuids = fleet_with_guests(db, (41, "nfs"), (41, "nfs"))
    actions = dict.fromkeys(instances.get(db, uuids[0]).data_disks, DiskAction.SET_ASIDE)
    actions[Disk("again", 5, "bulk")] = DiskAction.ADDED
    restored = dict.fromkeys(uuids, VerdictDetails(disks=disk_actions.to_json(actions)))

    loss = restart_plan.plan(ctx, Task(kind=TaskKind.EVACUATE, by=FLEET), node_registry.get(db, "n0"), uuids, restored)

    assert len(loss.remaining) == 2


def test_backtest_applies_its_ratio_to_the_pools(db):
    ctx, _ = fleet_with_guests(db, (30, "nfs"), (30, "nfs"))
    config = replace(ctx.configuration(), disk_overcommit_ratio=Decimal(2))

    emptied = model_fleet._emptied(next(view_rows.everything(db)).records[0], config)

    assert [supply.free for supply in emptied.supplies] == [60]


def test_batch_shares_a_ranking_until_a_shared_pool_is_full(db):
    ctx = placement_setup.context(db, scheduler_target_load="0")
    for number in range(33):
        node(ctx, f"n{number}", bulk=(20, f"nfs-{number % 2}"))
    view = ClusterView.from_records(next(view_rows.everything(db)).records, ctx.configuration(), 0)

    batch = create_batch(ctx, [WaitingCreate(NAMESPACE, request_with(disks(default=2, bulk=10)), by=FLEET)] * 4)

    seeds = [decisions.get(db, made.decision_id).seed for made in batch]
    assert seeds[0] == seeds[1] != seeds[2]
    assert replay_last(db, 4).same == 4
    assert {recent.size["disk_gb"] for recent in decisions.recent_creates(db, since_us=0, limit=4)} == {5}
    view.update_records(next(view_rows.everything(db)).records)
    assert not len(view.supplies_changed_since(0))  # or each stored decision would list all nodes of the pool


@pytest.mark.parametrize("size_gb", [0, 20])
def test_only_a_node_with_disks_in_a_shared_pool_exceeds_its_limit(db, size_gb):
    ctx, _ = fleet_with_guests(db, (30, "nfs"), (size_gb, "nfs"))
    fleet_setup.assert_exact(db)

    node(ctx, "n0", bulk=(size_gb, "nfs"))
    fleet_setup.assert_exact(db, over_limit=["n0"])
