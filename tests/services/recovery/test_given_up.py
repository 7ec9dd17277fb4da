"""The evacuation of a removed node, whose guests have their disks in a pool without locks."""

from itertools import count

import pytest

from fleet.ledger.capacity import charges
from fleet.ledger.checks.verify import verify
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.gpu_refresh import GpuListing
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.hardware.gpu_report import ReportedUnit
from fleet.services.recovery import given_up, lost_node
from fleet.services.tasks import evacuate
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.block_setup import ADDRESSES, ADMIN, BlockSite


class Killed(BaseException):
    """No handler of the API catches it."""


@pytest.fixture
def site(db, tmp_path):
    return BlockSite(db, tmp_path)


def remove(site):
    site.freeze("a")
    lost_node.give_up(site.ctx, "a", ADMIN)


@pytest.mark.parametrize("was_lifted", [False, True])
def test_guest_restarts_only_when_its_removed_node_is_blocked(site, was_lifted):
    remove(site)
    if was_lifted:
        execute(site.db, "DELETE FROM node_blocks WHERE name = 'a'")

    task = site.step(evacuate.start(site.ctx, evacuate.preview(site.ctx, "a"), ADMIN))
    (move,) = site.step(task).moves
    site.work()
    assert "not on Ceph's blocklist yet" in move.why
    assert site.runs_on() == {"a"}

    site.reconcile()
    (move,) = site.step(task).moves
    site.work()
    assert site.ceph.addresses() == ADDRESSES["a"]
    assert site.where(site.uuid) == ("running", move.destination)
    assert "fleet node remove a --lost" in site.step(task).reason
    assert verify(site.db).differences == ()


def start_and_die(site, monkeypatch, transactions):
    """Request the evacuation, and die after this many transactions."""
    planned = evacuate.preview(site.ctx, "a")
    begun = count()
    real_unit = site.db.unit

    def unit(*arguments, **options):
        if next(begun) == transactions:
            raise Killed
        return real_unit(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(site.db, "unit", unit)
        with pytest.raises(Killed):
            evacuate.start(site.ctx, planned, ADMIN)


@pytest.mark.parametrize(
    ("transactions", "charged"), [(1, 0), (2, 1), (3, 2), (4, 2)], ids=["node", "one", "both", "cordon"]
)
def test_interrupted_request_is_repeated_with_all_guests(site, monkeypatch, transactions, charged):
    uuids = {site.uuid, site.add_guest(pool="vms")}
    remove(site)
    start_and_die(site, monkeypatch, transactions)
    site.reconcile()
    node = node_registry.get(site.db, "a")
    assert (node.state, node.scheduling, node.row.used.instances) == ("missing", "cordoned", charged)
    assert (tasks.listing(site.db, 1), verify(site.db).differences) == ([], ())
    assert site.ceph.addresses() == ADDRESSES["a"]

    planned = evacuate.preview(site.ctx, "a")
    assert {move.instance_uuid: move.details["action"] for move in planned.moves} == dict.fromkeys(uuids, "restart")
    task = site.step(evacuate.start(site.ctx, planned, ADMIN))
    site.reconcile()
    for move in site.step(task).moves:
        site.work(move.instance_uuid)
        assert site.where(move.instance_uuid) == ("running", move.destination)

    assert (site.step(task).state, verify(site.db).differences) == ("done", ())


def test_node_comes_back_closed_and_without_its_token(site):
    execute(site.db, "UPDATE nodes SET token_digest = 'old'")
    remove(site)

    for _ in range(2):
        given_up.take_back(site.ctx, "a", "ann")

    node = node_registry.get(site.db, "a")
    assert (node.state, node.scheduling, node.row.used.instances) == ("missing", "cordoned", 1)
    with site.db.read() as conn:
        assert conn.exec_driver_sql("SELECT token_digest FROM nodes WHERE name = 'a'").scalar() == ""


@pytest.mark.parametrize("is_counted", [False, True])
def test_instance_keeps_its_gpus(site, is_counted):
    if is_counted:
        node_registry.update(site.db, "a", {"gpu_count": 1, "gpu_kind": "a100"}, by=FLEET)
    else:
        samples.set_gpus(
            site.db, "a", GpuListing(cards=[ReportedUnit(uuid="GPU-1", model="a100")], slices=[], by=FLEET)
        )
    site.sample("a")
    uuid = site.add_guest(gpus=1)
    remove(site)

    given_up.take_back(site.ctx, "a", "ann")

    assert [charge.gpus.count for charge in charges.of_instance(site.db, uuid)] == [1]
    assert verify(site.db).differences == ()
