"""Recovery does not need `SNAPSHOTS_PATH`."""

import threading
from contextlib import closing
from unittest.mock import Mock

import pytest

from fleet.api.routers.node_calls import CALLS
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.services.disk_snapshots import sharing
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.operations.snapshots.snapshot import queue_snapshot
from fleet.time_limit import TimeLimit
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.fencing_site import FencingRig

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        site.revive(storage="nfs")
        yield site


def test_recovery_of_a_guest_with_snapshots_never_opens_the_store(site, monkeypatch):
    taken(site, site.guest)
    queue_snapshot(site.context, site.guest, by=FLEET)
    site.silence("n1")
    opening = Mock(side_effect=OSError("the store is gone"))
    monkeypatch.setattr(DiskSnapshotStore, "__init__", opening)

    site.turn()

    (task,) = tasks.listing(site.db, 1)
    assert site.run(task).state == "done"
    assert site.instance(site.guest).state == "running"
    assert not opening.called


def test_snapshots_give_their_workers_slots_back_while_the_store_hangs(site, monkeypatch):
    answers = threading.Event()
    hanging = Mock(side_effect=lambda _marker: answers.wait(60))
    monkeypatch.setattr(sharing, "_LIMIT", TimeLimit(0.05))
    monkeypatch.setattr(DiskSnapshotStore, "put_marker", hanging)
    try:
        for _ in range(2):
            operation = queue_snapshot(site.context, site.guest, by=FLEET).operation_id
            assert site.carry_out(operation) == "failed"
            assert "does not answer" in site.operation(operation).error
        assert hanging.call_count == 1
    finally:
        answers.set()


def test_calls_of_snapshots_share_no_thread_with_other_calls():
    of_snapshots = {call.lane for name, call in CALLS.items() if name.startswith("snapshot.")}
    of_others = {call.lane for name, call in CALLS.items() if not name.startswith("snapshot.")}
    assert of_snapshots
    assert of_snapshots.isdisjoint(of_others)
