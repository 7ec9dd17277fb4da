"""Nodes with the same NODE_STORAGE have one disk counter, in which each disk counts once."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, storages
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.checks.verify import Difference, verify
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, samples, view_rows
from fleet.ledger.plan import Plan, Postponed, RedirectCharge, ReserveCharge
from fleet.ledger.records.control_plane.leases import LeaderLease
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, Refused, Stage
from fleet.model.hardware.gpu_inventory import GpuRequest
from fleet.model.nodes.sample import SampleIn
from tests.support.api.views import resources
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import PLAIN, admit, admitted, ask, assert_exact
from tests.support.races import batch_races
from tests.support.scale.sizes import sized


def three(db: Database) -> list[int]:
    """Nodes a and b share 100 GiB. Node c has 1,000 GiB of its own, so the cluster's guard does not bind."""
    shared = [fleet_setup.node(db, name, cpus=100, disk_gb=100, storage="nfs") for name in "ab"]
    return [*shared, fleet_setup.node(db, "c", cpus=100, disk_gb=1000)]


def used(db: Database) -> list[int]:
    assert verify(db).differences == ()
    return [node.row.used.disk_gb for node in node_registry.listing(db, 10) if node.row]


def total(db: Database) -> int:
    assert verify(db).differences == ()
    return int(fleet_setup.cluster(db)["total_disk_gb"])


def begin(db: Database, uuid: str, node_id: int, disk_gb: int) -> object:
    wanted = ask(node_id, disk_gb=disk_gb, instance_uuid=uuid)
    charge = ReserveCharge.of(wanted.placed(), held=charges.of_instance(db, uuid)[0].amounts)
    return fleet_setup.applied(db, Plan(charge=charge, guards=wanted.guards))


def test_disk_on_one_node_takes_room_from_other(db: Database) -> None:
    a, b, _ = three(db)
    first = admitted(db, ask(a, disk_gb=60))

    refused = admit(db, ask(b, disk_gb=41))

    assert isinstance(refused, Refused)
    assert refused.failing_stage is Stage.NODE
    exceeded = [(one.dimension, one.limit, one.used, one.requested) for one in refused.figures if one.exceeded]
    assert exceeded == [("disk_gb", 100, 60, 41)]
    assert resources(db, PLAIN)["total"]["disk_available"] == 1040
    admitted(db, ask(b, disk_gb=40))
    assert used(db) == [100, 100, 0]
    fleet_setup.delete(db, first)
    assert used(db) == [40, 40, 0]


def test_batch_leaves_out_only_the_creates_for_which_their_storage_has_no_room(db: Database) -> None:
    a, b, c = three(db)
    d = fleet_setup.node(db, "d", cpus=100, disk_gb=100, storage="ceph")
    disks = ((b, 60), (a, 41), (c, 60), (d, 100), (a, 40))

    outcomes = apply(db, [fleet_setup.plan_of(ask(node, disk_gb=size)) for node, size in disks])

    assert outcomes == [Admitted(b), Postponed(), Admitted(c), Admitted(d), Admitted(a)]
    assert used(db) == [100, 100, 60, 100]


def test_each_create_of_a_batch_meets_the_limit_of_its_own_node(db: Database) -> None:
    a, b, _ = three(db)
    fleet_setup.publish(db, "b", cpus=100, disk_gb=50, storage="nfs")

    outcomes = apply(db, [fleet_setup.plan_of(ask(node, disk_gb=30)) for node in (a, b, a)])

    assert outcomes == [Admitted(a), Postponed(), Admitted(a)]


def test_create_that_fails_a_later_step_of_its_batch_returns_its_disk(db: Database) -> None:
    a, b, _ = three(db)
    asks = (ask(a, disk_gb=30, gpus=GpuRequest(1)), ask(b, disk_gb=20))

    assert apply(db, [fleet_setup.plan_of(wanted) for wanted in asks]) == [Postponed(), Admitted(b)]
    assert used(db) == [20, 20, 0]


@pytest.mark.slow
def test_racing_batches_and_single_creates_oversell_no_storage(maria: Database) -> None:
    assert batch_races.oversold_storage_trials(maria, sized(8, soak=1000)) == 0


@pytest.mark.slow
def test_racers_oversell_the_storage_without_its_guard(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storages, "GUARD", storages.ADD)

    assert batch_races.oversold_storage_trials(maria, 2) == 2


@pytest.mark.parametrize("arrives", [True, False])
def test_move_inside_overfull_storage_charges_disk_once(db: Database, arrives: bool) -> None:
    a, b, _ = three(db)
    uuid = admitted(db, ask(a, disk_gb=100))
    fleet_setup.publish(db, "b", cpus=100, disk_gb=90, storage="nfs")

    assert isinstance(begin(db, uuid, b, 100), Admitted)

    assert used(db) == [100, 100, 0]
    assert fleet_setup.arrive(db, uuid, ask(b)) if arrives else fleet_setup.abort(db, uuid, "failed")
    assert used(db) == [100, 100, 0]
    assert_exact(db, over_limit=["b"])


def test_move_into_storage_needs_room_and_move_out_frees_it(db: Database) -> None:
    a, b, c = three(db)
    inside, outside = (admitted(db, ask(node, disk_gb=60)) for node in (a, c))

    assert isinstance(begin(db, inside, c, 60), Admitted)
    assert isinstance(begin(db, outside, b, 60), Refused)
    fleet_setup.arrive(db, inside, ask(c))

    assert used(db) == [0, 0, 120]
    assert isinstance(begin(db, outside, b, 60), Admitted)


def test_growing_disk_is_checked_by_its_increase(db: Database) -> None:
    a, b, _ = three(db)
    uuid, _ = (admitted(db, ask(node, disk_gb=40)) for node in (a, b))

    resized = [fleet_setup.grow(db, ask(a, disk_gb=size, instance_uuid=uuid)) for size in (61, 60, 50)]
    moved = [begin(db, uuid, b, size) for size in (61, 60)]

    assert [type(outcome) for outcome in (*resized, *moved)] == [Refused, Admitted, Admitted, Refused, Admitted]
    assert used(db) == [100, 100, 0]


def test_redirect_takes_its_disk_along(db: Database) -> None:
    a, b, c = three(db)
    uuid = admitted(db, ask(a, disk_gb=100))
    for source, node, expected in ((a, b, [100, 100, 0]), (b, c, [0, 0, 100]), (c, a, [100, 100, 0])):
        wanted = ask(node, disk_gb=100, instance_uuid=uuid)
        charge = RedirectCharge.of(wanted.placed(), held=wanted.amounts, from_node_id=source)
        plan = Plan(charge=charge, guards=wanted.guards, changes=(fleet_setup.moved(wanted),))
        assert isinstance(fleet_setup.applied(db, plan), Admitted)
        assert used(db) == expected


def test_cluster_total_holds_storage_once_while_any_of_its_nodes_counts(db: Database) -> None:
    a, _, _ = three(db)
    admitted(db, ask(a, disk_gb=30))
    assert total(db) == 1100
    fleet_setup.publish(db, "a", cpus=100, disk_gb=100, storage="nfs", healthy=False)
    assert total(db) == 1100
    samples.remove_node(db, "b", by=FLEET)
    assert total(db) == 1030
    fleet_setup.applied(db, replace(fleet_setup.plan_of(ask(a, disk_gb=200)), guards=None))
    assert total(db) == 1230


def test_node_joins_and_leaves_storage_with_its_disks(db: Database) -> None:
    for node, size in zip(three(db), (1, 2, 4), strict=True):
        admitted(db, ask(node, disk_gb=size))

    fleet_setup.publish(db, "c", cpus=100, disk_gb=100, storage="nfs")
    samples.publish(db, [SampleIn("b", {})], PLAIN)
    assert (used(db), total(db)) == ([7, 7, 7], 100)

    fleet_setup.publish(db, "a", cpus=100, disk_gb=50)
    assert (used(db), total(db)) == ([1, 6, 6], 150)


def test_view_reads_a_changed_storage_without_its_other_nodes(db: Database) -> None:
    a, _, _ = three(db)
    since = view_rows.changed(db, 0).now_us
    fleet_setup.tick(db)
    admitted(db, ask(a, disk_gb=60))

    changed = view_rows.changed(db, since)

    assert [(row[0], row[7], row[11]) for row in changed.rows] == [(a, 60, 60)]
    assert changed.storages == {"nfs": (60, 60)}


def test_wrong_storage_counter_is_reported_and_corrected(db: Database, lease: LeaderLease) -> None:
    admitted(db, ask(three(db)[0], disk_gb=60))
    fleet_setup.execute(db, "UPDATE storages SET used_disk_gb = 7")

    assert verify(db).differences == (Difference("storage nfs", "used_disk_gb", 7, 60),)
    assert [(one.row, one.new) for one in reconcile(db, lease, PLAIN).corrections] == [("storage nfs", 60)]
    assert used(db) == [60, 60, 0]


def test_racing_nodes_never_oversell_their_storage(maria: Database) -> None:
    three(maria)
    racers = [fleet_setup.node(maria, cpus=100, disk_gb=100, storage="nfs") for _ in range(6)]
    with ThreadPoolExecutor(len(racers)) as pool:
        for _ in range(sized(5, soak=15)):
            asks = [ask(node, disk_gb=40) for node in racers]
            outcomes = list(pool.map(lambda wanted: admit(maria, wanted), asks))
            assert sum(isinstance(outcome, Admitted) for outcome in outcomes) == 2
            list(pool.map(lambda wanted: fleet_setup.delete(maria, wanted.instance_uuid), asks))
            assert used(maria)[0] == 0


def test_concurrent_moves_samples_and_deletes_keep_ledger_exact(maria: Database) -> None:
    ids = [*three(maria), *(fleet_setup.node(maria, name, cpus=100, disk_gb=100, storage="ceph") for name in "de")]

    def work(seed: int) -> int:
        draw, moves = random.Random(seed), 0
        for _ in range(sized(8, soak=15)):
            source, destination = draw.sample(ids, 2)
            wanted = ask(source, disk_gb=40)
            if isinstance(admit(maria, wanted), Admitted):
                begin(maria, wanted.instance_uuid, destination, 40)
                fleet_setup.publish(maria, "a", cpus=100, disk_gb=draw.randint(100, 110), storage="nfs")
                assert_exact(maria)
                moves += fleet_setup.arrive(maria, wanted.instance_uuid, ask(destination))
                fleet_setup.delete(maria, wanted.instance_uuid)
        return moves

    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(work, range(4))) > 0
    assert used(maria) == [0] * 5
