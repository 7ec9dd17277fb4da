"""Creates of a batch that share a ranking: each gets a good node, and a record that replays."""

from dataclasses import replace

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.history import decisions
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest, PlacementRequest
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.model.scheduling.walk_outcome import WalkOutcome
from fleet.model.storage import storage_pools
from fleet.placement.formats.record import encode_decision
from fleet.placement.pipeline import decide
from fleet.services.backtest import window
from fleet.services.explaining.decisions import ViewReader, replay
from fleet.services.explaining.why import why
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.scheduling.shared_ranking import PLAIN_FIELDS
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.services import placement_setup

NODES = 33  # of equal weight, so four may be taken, and five creates share a ranking
APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}


def fleet(db, count=NODES, **config):
    ctx = placement_setup.context(db, scheduler_target_load="0", **config)
    return ctx, [placement_setup.node(db, ctx, f"n{number}", {"rack": "r1"}, cpus=8) for number in range(count)]


def waiting(namespace=NAMESPACE, **body):
    return WaitingCreate(namespace, InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **body}), by=FLEET)


def placed(ctx, creates):
    """Return the stored decisions of a batch. Each must replay, and lead to its own node."""
    db = ctx.database
    rows = [decisions.get(db, made.decision_id) for made in create_batch(ctx, creates)]
    for row in rows:
        replayed = replay(db, row)
        assert encode_decision(replayed) == row.record
        assert replayed.ranked[taken_before(row)] == row.node
    fleet_setup.assert_exact(db)
    return rows


def taken_before(row):
    return sum(note["nodes"] for note in row.walk if note["outcome"] == WalkOutcome.TAKEN)


def test_equal_creates_take_the_ranked_nodes_in_turn_until_too_many_are_taken(db):
    ctx, _ = fleet(db)

    rows = placed(ctx, [waiting(name=f"web-{number}") for number in range(7)])

    assert [taken_before(row) for row in rows] == [0, 1, 2, 3, 4, 0, 1]
    assert [row.request["name"] for row in rows] == [f"web-{number}" for number in range(7)]
    assert ViewReader(db).load(rows[5]).frame.counter("used_cpus").sum() == 5
    assert f"is choice 3 of the {NODES} nodes that fit; the earlier ones went to concurrent creates" in rows[2].summary
    sentences = why(ctx, instances.get(db, rows[2].instance_uuid)).sentences
    assert f"Better nodes went to concurrent creates, such as {rows[0].node}." in sentences


def test_a_shared_ranking_passes_over_pressed_nodes(db):
    ctx, _ = fleet(db)
    for number in range(NODES):
        placement_setup.node(db, ctx, f"hot{number}", cpus=8)
    true = "JSON('true')" if db.is_sqlite else "TRUE"
    fleet_setup.execute(
        db,
        f"""UPDATE node_metrics SET metrics = JSON_SET(metrics, '$.under_cpu_pressure', {true})
        WHERE node_id IN (SELECT id FROM nodes WHERE name >= 'hot' AND name < 'n')""",
    )

    rows = [decisions.get(db, made.decision_id) for made in create_batch(ctx, [waiting()] * 20)]

    assert any(map(taken_before, rows))
    assert not [row.node for row in rows if row.node.startswith("hot")]


@pytest.mark.matrix
@pytest.mark.parametrize("sizes", [(1, 16, 2, 16), (16, 1, 16, 2)])
def test_unequal_creates_share_the_order_but_pass_their_own_stages(db, sizes):
    ctx, _ = fleet(db, count=8)
    for number in range(NODES):
        placement_setup.node(db, ctx, f"large{number}", cpus=16)
    namespaces.ensure(db, "other")

    rows = placed(ctx, [waiting(NAMESPACE if cpus == 1 else "other", cpus=cpus) for cpus in sizes])

    assert len({row.seed for row in rows}) == 1
    assert len({row.node for row in rows}) == len(sizes)
    assert all(row.node.startswith("large") for row in rows if row.request["cpus"] == 16)


def test_sizes_that_drop_the_same_nodes_for_other_reasons_have_records_of_their_own(db):
    ctx, _ = fleet(db)
    placement_setup.node(db, ctx, "tiny", cpus=1, memory_mb=1024)
    bodies = [{"cpus": 2}, {"cpus": 3}, {"memory_mb": 4096}, {"memory_mb": 5000}]

    rows = placed(ctx, [waiting(**body) for body in bodies])

    assert len({row.seed for row in rows}) == 1
    assert rows[0].record == rows[1].record != rows[2].record == rows[3].record


@pytest.mark.matrix
@pytest.mark.parametrize(
    "body",
    [{"placement_rules": [APART]}, {"placement": {"labels": {"rack": "r1"}}}, {"strategy": "load-aware"}],
    ids=["rule", "label", "strategy"],
)
def test_other_create_sees_the_earlier_charges_and_its_node_counts_as_taken(db, body):
    ctx, _ = fleet(db)

    first, other, last = placed(ctx, [waiting(), waiting(**body), waiting()])

    assert first.seed == last.seed != other.seed
    assert ViewReader(db).load(other).frame.counter("used_cpus").sum() == 1
    assert last.node not in {first.node, other.node}


def test_node_of_a_pinned_create_is_not_taken_again(db):
    ctx, _ = fleet(db)
    ctx = replace(ctx, seed=lambda: 7)
    second = decide(PlacementRequest(cpus=8, memory_mb=64), ctx.views.view().cluster, 7).ranked[1]

    rows = placed(ctx, [waiting(cpus=8), waiting(cpus=8, placement={"node": second}), waiting(cpus=8)])

    assert taken_before(rows[2]) == 2


def test_tags_that_a_rule_watches_rule_out_sharing(db):
    ctx, _ = fleet(db, enforce_neighbour_rules="true")
    placement_setup.created(ctx, placement_rules=[APART])

    first, unwatched, watched = placed(ctx, [waiting(), waiting(tags={"role": "web"}), waiting(tags={"role": "db"})])

    assert first.seed == unwatched.seed != watched.seed


def test_gpus_are_not_plain():
    assert PlacementRequest.model_fields.keys() > PLAIN_FIELDS
    assert not [name for name in PLAIN_FIELDS if "gpu" in name]


def test_creates_with_a_custom_resource_share_a_ranking_and_the_next_sees_what_they_took(db):
    ctx, _ = fleet(db)
    for number in range(NODES):
        node_registry.update(db, f"n{number}", {"custom_resources": {"licence": 1}}, by=FLEET)

    rows = placed(ctx, [waiting(custom_resources={"licence": 1})] * 7)

    assert [taken_before(row) for row in rows] == [0, 1, 2, 3, 4, 0, 1]
    assert len(replay(db, rows[5]).ranked) == NODES - 5
    assert len({row.node for row in rows}) == 7


@pytest.mark.matrix
@pytest.mark.parametrize("strategy", ["binpack", "spread", "best-fit"])
def test_strategy_that_does_not_draw_decides_each_create(db, strategy):
    ctx, _ = fleet(db, placement_strategy=strategy)

    assert len({row.seed for row in placed(ctx, [waiting()] * 3)}) == 3


def test_no_create_goes_to_a_worse_band(db):
    ctx, _ = fleet(db, count=1)
    for number in range(NODES):
        placement_setup.node(db, ctx, f"busy{number}", cpus=8, cpu_load_1=4.0)

    assert [row.node for row in placed(ctx, [waiting()] * 3)] == ["n0"] * 3


def test_no_create_goes_to_a_failing_node(db):
    ctx, node_ids = fleet(db)
    for node_id in node_ids[1:]:
        ctx.failing.failed(node_id, "a node", "no disk", cordon_after=0)

    assert [made.node for made in create_batch(ctx, [waiting()] * 3)] == ["n0"] * 3


def test_backtest_gives_each_create_a_seed_of_its_own(db):
    ctx, _ = fleet(db)
    placed(ctx, [waiting()] * 3)

    history = window.read(db, BacktestRequest(history_seconds=3600), (), now_us(db)).history

    assert len({past.seed for past in history.requests}) == 3


def test_creates_from_terraform_and_ansible_share_a_ranking_on_shared_storage(db):
    ctx, _ = fleet(db, count=0)
    pools = {storage_pools.METRIC: {"bulk": {"storage": "ceph", "total_gb": 100, "free_gb": 100, "foreign_gb": 0}}}
    for number in range(NODES):
        placement_setup.node(db, ctx, f"n{number}", cpus=8, storage="nfs", **pools)
    key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g"
    terraform = {"unique_name": True, "disk_gb": 1, "image": "debian", "ssh_keys": [key], "user_data": "#!/bin/sh"}
    ansible = {**terraform, "pool": "bulk", "tags": {}, "placement": {"node": None, "labels": {}}}

    rows = placed(ctx, [waiting(name="a"), waiting(name="b", **terraform), waiting(name="c", **ansible)])

    assert [taken_before(row) for row in rows] == [0, 1, 2]
