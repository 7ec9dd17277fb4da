"""The mix of `keep-room` on a real ledger: shared through the stored decisions, and stored with each of them."""

import time
from dataclasses import replace

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.history import decisions as stored
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest, parse_stored_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.formats.record import decode_mix, encode_decision
from fleet.placement.mix import Shape
from fleet.placement.pipeline import decide
from fleet.placement.recent_requests import REFRESH_SECONDS
from fleet.services.base.view_cache import ViewCache
from fleet.services.explaining import decisions, explain
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup

LARGE = {"cpus": 8, "memory_mb": 64, "disk_gb": 900}


def with_refused_large_request(db: Database, **config: str):
    """Only `tight` can take the large shape, and it is also the tighter fit. A new process learns of the refusal."""
    ctx = placement_setup.context(db, **config)
    placement_setup.node(db, ctx, "tight", cpus=8)
    placement_setup.node(db, ctx, "wide", cpus=64, disk_gb=100)
    blocker = placement_setup.created(ctx, {"external": True, "placement": {"node": "tight"}})
    placement_setup.refused(placement_setup.create(ctx, LARGE))
    delete_instance(ctx, blocker.uuid, None, by=FLEET)
    return placement_setup.process(db)


def node_of(db: Database, decision_id: str) -> str:
    return stored.get(db, decision_id).node


@pytest.mark.parametrize(("cluster", "own"), [("keep-room", ""), ("best-fit", "keep-room")])
def test_refusal_in_other_process_keeps_room_and_decision_replays(db: Database, cluster: str, own: str) -> None:
    ctx = with_refused_large_request(db, placement_strategy=cluster)

    made = placement_setup.created(ctx, strategy=own)

    row = stored.get(db, made.decision_id)
    assert row.node == "wide"
    assert "keep-room: takes 1 of 72 places for 1x64x0" in row.summary
    assert encode_decision(decisions.replay(db, row)) == row.record
    inputs = decisions.saved_inputs(db, row)
    request = parse_stored_request(inputs["request"])
    assert encode_decision(decide(request, ClusterView.from_json(inputs["snapshot"]), row.seed)) == row.record
    del inputs["snapshot"]["mix"]
    assert decide(request, ClusterView.from_json(inputs["snapshot"]), row.seed).ranked[0] == "tight"


def test_batch_explanation_and_export_see_mix(db: Database) -> None:
    ctx = with_refused_large_request(db)
    request = InstanceRequest(cpus=1, memory_mb=64, strategy="keep-room")

    assert explain.explain(ctx, fleet_setup.NAMESPACE, request).decision.ranked[0] == "wide"
    assert Shape(**LARGE) in dict(ctx.views.export().frame.mix)
    results = create_batch(ctx, [WaitingCreate(fleet_setup.NAMESPACE, request, by=FLEET)] * 3)
    assert [node_of(db, made.decision_id) for made in results] == ["wide"] * 3
    assert not decisions.replay_last(db, 100).differing


def test_other_strategy_reads_and_stores_no_mix(db: Database, monkeypatch) -> None:
    monkeypatch.delattr(stored, "recent_creates")
    ctx = with_refused_large_request(db)

    placement_setup.created(ctx)

    assert not ctx.views.peek().frame.mix
    assert fleet_setup.rows(db, "SELECT id FROM decisions WHERE mix IS NOT NULL") == []


def test_running_process_learns_each_new_request_once(db: Database) -> None:
    ctx = placement_setup.context(db, placement_strategy="keep-room")
    placement_setup.node(db, ctx, "n1")
    clock = [time.monotonic()]
    ctx = replace(ctx, views=ViewCache(db, ctx.configuration, lambda: clock[0], ctx.new_uuid))

    for cpus in (1, 2, 3, 4):
        made = placement_setup.created(ctx, cpus=cpus)
        clock[0] += 2 * REFRESH_SECONDS

    mix = dict(decode_mix(stored.get(db, made.decision_id).mix))
    assert [shape.cpus for shape in mix] == [1, 2, 3]
    assert len(set(mix.values())) == 1


def test_gpu_fields_are_read_from_stored_request(db: Database) -> None:
    ctx = placement_setup.context(db)
    size = {"cpus": 2, "memory_mb": 2**40, "gpus": 3, "gpu_kind": 'a100 "é" \\', "gpu_profile": "1g.10gb"}
    placement_setup.refused(placement_setup.create(ctx, size))

    (create,) = stored.recent_creates(db, since_us=0, limit=10)

    assert create.size == size
