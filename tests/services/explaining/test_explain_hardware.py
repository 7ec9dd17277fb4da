"""Counts, dry runs, replays and proofs for guests with hardware agree with the real guard."""

import random

import pytest

from fleet.ledger.claims.claim_headroom import headroom_of
from fleet.ledger.nodes import samples
from fleet.ledger.records.history import decisions
from fleet.model.access.actor import FLEET
from fleet.model.hardware.hardware import HardwareOffer
from fleet.model.nodes.sample import HUGE_PAGES_MB, SampleIn
from fleet.model.request import InstanceRequest, PlacementRequest, Reason
from fleet.placement import stocks
from fleet.placement.explain.brief import brief_of
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.query import PlacementQuery
from fleet.services.base.guest_cache import GuestReader
from fleet.services.explaining.decisions import ViewReader, replay_last
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.scheduling import survival_proof
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import move_request
from fleet.services.tasks import loss_report
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.placement.cell_offers import DEVICE, cell, device_groups
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup

DEDICATED = {"cpus": 2, "memory_mb": 1000, "dedicated": True}


def node(ctx, name, *cells, groups=(), memory_mb=20_000):
    """`memory_mb` is the memory outside huge pages."""
    fleet_setup.register(ctx.database, name)
    pages_mb = sum(pool.size_mb * pool.pages for offered in cells for pool in offered.pools)
    metrics = fleet_setup.figures(**{**placement_setup.ROOM, "memory_mb": memory_mb + pages_mb})
    offer = HardwareOffer(cells=cells, groups=device_groups(255, groups))
    sample = SampleIn(name, {**metrics, HUGE_PAGES_MB: pages_mb}, hardware=offer)
    samples.publish(ctx.database, [sample], ctx.configuration())


def fill(ctx, body):
    """Create as many as are counted, and one more. Return the count's summary and the last dry run."""
    request = InstanceRequest.model_validate(body)
    summary = capacity(ctx, NAMESPACE, request).summary()
    for made in range(summary["fits"] + 1):
        dry_run = explain(ctx, NAMESPACE, request)
        outcome = placement_setup.create(ctx, body)
        assert (dry_run.remedies is None) == isinstance(outcome, Created) == (made < summary["fits"]), (body, summary)
    if not dry_run.decision.refused:
        assert dry_run.charged_to["refuses"] == {"code": outcome.code, "detail": outcome.detail}
    else:
        assert not dry_run.decision.counts or "_" not in brief_of(dry_run.decision).cause
    return summary, dry_run


def random_groups(draw):
    return [draw.choice([1, 1, 2, 3]) for _ in range(draw.randint(1, 4))]


def random_guest(draw):
    body = {"cpus": draw.randint(1, 5), "dedicated": draw.random() < 0.7, "huge_pages_mb": draw.choice([0, 0, 2, 1024])}
    body["memory_mb"] = 1024 * draw.randint(1, 2) if body["huge_pages_mb"] else draw.randint(500, 3000)
    if draw.random() < 0.5 or not (body["dedicated"] or body["huge_pages_mb"]):
        body["custom_resources"] = {DEVICE: draw.randint(1, 2)}
    return body


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(sized(4, soak=300)))
def test_count_and_dry_run_agree_with_creates_on_random_fleets(db, seed):
    draw = random.Random(seed)
    ratio = draw.choice(["0.9", "1", "1.337", "3"])
    ctx = placement_setup.context(db, ram_overcommit_ratio=ratio, instance_overhead_mb=draw.choice(["0", "64"]))
    for name in ("n1", "n2"):
        threads = draw.choice([1, 2, 4])
        cells = [
            cell(
                number,
                draw.randint(0, 7),
                threads=threads,
                memory_mb=draw.randint(2000, 9000),
                pages_mb={size_mb: 1024 * draw.randint(0, 4) for size_mb in (2, 1024)},
                groups=random_groups(draw),
            )
            for number in sorted(draw.sample(range(4), draw.randint(1, 3)))
        ]
        node(ctx, name, *cells, groups=draw.choice([(), random_groups(draw)]), memory_mb=draw.randint(4000, 14_000))
    placement_setup.create(ctx, memory_mb=3000)
    placement_setup.create(ctx, random_guest(draw))

    for _ in range(2):
        _, refusal = fill(ctx, random_guest(draw))
        assert refusal.remedies

    assert replay_last(db, 100).differing == {}
    fleet_setup.assert_exact(db)


def test_claim_counts_dedicated_vcpus_and_memory_in_pages(db):
    ctx = placement_setup.context(db, claim_enforcement="hard")
    node(ctx, "n1", cell(0, 12, pages_mb={1024: 16_384}))
    fleet_setup.claim(db, limit=(7, 5500, 0))

    paged, refusal = fill(ctx, {"cpus": 1, "memory_mb": 2048, "huge_pages_mb": 1024})
    dedicated, _ = fill(ctx, {**DEDICATED, "memory_mb": 100})

    assert (paged["fits"], paged["binds"]) == (2, "claim memory_mb")
    assert refusal.remedies[0].advice == "Ask for 1024 MiB of memory instead of 2048."
    assert (dedicated["fits"], dedicated["binds"]) == (2, "claim cpus")


def test_quota_on_threads_suggests_fewer_vcpus(db):
    ctx = placement_setup.context(db, claim_enforcement="hard")
    node(ctx, "n1", cell(0, 12))
    fleet_setup.claim(db, limit=(100, 10_000, 0))
    fleet_setup.execute(db, "UPDATE namespace_claims SET limit_resources = :quota", quota='{"dedicated-cpus": 8}')

    summary, refusal = fill(ctx, {**DEDICATED, "cpus": 3})

    assert summary["binds"] == "claim dedicated-cpus"
    assert refusal.remedies[0].advice == "Ask for 2 vCPUs instead of 3."


@pytest.mark.matrix
@pytest.mark.parametrize(("claimant", "fits"), [("others", 2), (NAMESPACE, 3)])
def test_unclaimed_memory_or_the_own_claim_must_cover_the_lost_overcommit(db, claimant, fits):
    ctx = placement_setup.context(db, ram_overcommit_ratio="3")
    node(ctx, "n1", cell(0, 12))
    fleet_setup.claim(db, limit=(100, 50_000, 0), namespace="third")
    fleet_setup.claim(db, limit=(100, 3000, 0), namespace=claimant)

    summary, refusal = fill(ctx, DEDICATED)

    assert summary["fits"] == fits
    (smaller,) = refusal.remedies[0].change
    placement_setup.refused(placement_setup.create(ctx, DEDICATED, memory_mb=smaller["to"] + 1))
    placement_setup.created(ctx, DEDICATED, memory_mb=smaller["to"])


def test_guest_inside_the_reserve_of_its_cell_can_leave_for_an_equal_cell(db):
    body = {**DEDICATED, "memory_mb": 4000}
    ctx = placement_setup.context(db)
    node(ctx, "n1", cell(0, 2, memory_mb=4000))
    uuid = placement_setup.created(ctx, body).uuid
    fleet_setup.execute(db, "UPDATE instances SET state = 'stopped'")
    fleet_setup.execute(db, "DELETE FROM operations")
    ctx = placement_setup.context(db, instance_overhead_mb="100")
    node(ctx, "n2", cell(0, 2, memory_mb=4000))
    frame = ctx.views.view(needs=InstanceRequest(**body).needs).cluster.frame

    placement_setup.refused(placement_setup.create(ctx, body))
    for reason in (Reason.MIGRATE, Reason.EVACUATE):
        _, request = move_request(ctx, uuid, reason)
        assert stocks.fitting(frame, request.needs).tolist() == [False, True]


def test_batch_sees_and_stores_the_falling_limit(db):
    ctx = placement_setup.context(db, ram_overcommit_ratio="3")
    node(ctx, "n1", cell(0, 12))

    batch = create_batch(ctx, [WaitingCreate(NAMESPACE, InstanceRequest(**DEDICATED), by=FLEET) for _ in range(3)])

    seen = [ViewReader(db).load(decisions.get(db, made.decision_id)).frame for made in batch]
    assert [frame.limits[1, 0] for frame in seen] == [60_000, 58_000, 56_000]
    assert replay_last(db, 3).same == 3
    assert decisions.recent_creates(db, since_us=0, limit=3) == []


def test_survival_keeps_cores_for_a_restart(db):
    ctx = placement_setup.context(db, survive="node")
    for name in ("n1", "n2"):
        node(ctx, name, cell(0, 2))
    for _ in range(2):
        assert placement_setup.created(ctx, DEDICATED).warnings == ()

    assert placement_setup.refused(placement_setup.create(ctx, DEDICATED)).stage == "failure_reserve"


def test_cached_guest_has_the_true_size_and_another_page_size_needs_a_proof(db):
    ctx = placement_setup.context(db, instance_overhead_mb="64")
    node(ctx, "n1", cell(0, 2, pages_mb={2: 2048}, groups=[2]))
    body = {"cpus": 3, "memory_mb": 2048, "dedicated": True, "huge_pages_mb": 2, "custom_resources": {DEVICE: 1}}
    placement_setup.created(ctx, body)
    frame = ctx.views.peek().frame
    reader = GuestReader(db, frame)

    reader.read(frame.nodes.node_ids)

    (guest,) = reader.guests_by_node.guests["n1"]
    assert guest.needs.request.model_dump(include={*body, "device_names"}) == {**body, "device_names": [DEVICE]}
    record = InstanceRecord(guest.uuid, node="n1", amounts=guest.amounts, holdings=guest.holdings)
    frame = frame.with_instances(InstanceIndex([record]))
    for size_mb, is_needed in ((2, False), (1024, True)):
        resize = PlacementRequest(**{**body, "huge_pages_mb": size_mb}, reason="resize", instance=guest.uuid)
        assert survival_proof.is_needed(PlacementQuery.of(resize, frame), frame) == is_needed


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(sized(12, soak=250)))
def test_dry_run_agrees_with_a_resize_that_changes_the_options(db, seed, monkeypatch):
    monkeypatch.setattr(
        "fleet.services.operations.changes.resize_requests.require_no_process", lambda *_: None
    )  # it asks a worker
    draw = random.Random(seed)
    ctx = placement_setup.context(db, ram_overcommit_ratio="3", claim_enforcement="hard")
    node(ctx, "n1", cell(0, 2, pages_mb={2: 2048, 1024: 3072}), memory_mb=8000)
    before, after = (
        {
            "cpus": draw.randint(1, 2 + more),
            "memory_mb": 1024 * draw.randint(1, 2 + more),
            "dedicated": draw.random() < 0.5,
            "huge_pages_mb": draw.choice([0, 0, 2, 1024]),
        }
        for more in (0, 1)
    )
    if draw.random() < 0.5:
        fleet_setup.claim(db, limit=(2, 2048, 0))
    uuid = placement_setup.created(ctx, before).uuid
    fleet_setup.execute(db, "UPDATE instances SET state = 'stopped'")
    fleet_setup.execute(db, "DELETE FROM operations")
    unclaimed_mb = headroom_of(db, "others", ctx.configuration()).unclaimed.left["memory_mb"]
    fleet_setup.claim(db, limit=(1, unclaimed_mb - draw.choice([0, 1024, 2048, 4096]), 0), namespace="others")
    size = {name: after.pop(name) for name in ("cpus", "memory_mb")}

    dry_run = explain_again(ctx, uuid, Reason.RESIZE, target=size, **after)
    outcome = resize_instance(ctx, uuid, size, by=FLEET, **after)

    assert (dry_run.remedies is not None) == isinstance(outcome, Refusal), (before, size, after, dry_run.charged_to)


def test_loss_report_names_the_devices_whose_data_stays_behind(db):
    ctx = placement_setup.context(db)
    node(ctx, "n1", groups=[1])
    placement_setup.created(ctx, custom_resources={DEVICE: 1})

    (loss,) = loss_report.report(ctx, "node", 1)["items"]

    assert [guest["lost_devices"] for guest in loss["instances"]] == [[DEVICE]]
