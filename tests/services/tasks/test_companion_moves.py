"""Drains and evacuations of instances that require each other."""

from dataclasses import replace

import pytest

from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.services.monitoring.rule_check import broken_constraints
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.tasks import drain, steps
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import carry_on
from tests.support.rigs.rig import assert_made_once
from tests.support.rigs.sites import OTHERS, REFUSES
from tests.support.services.reschedule_setup import assert_replays

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
TOGETHER = {"tags": ["app"], "affinity": {"require_with_tag": ["app"]}}
NEEDS_DB = {"placement_rules": [{"resource": "virtual_machine", "operator": "has", "tags": {"role": "db"}}]}


def mutual(site, count=2, **fields):
    (first,) = site.fill(1, tags=["app"])
    uuids = site.fill(count, **TOGETHER, **fields)
    delete_instance(site.context, first, None, by=FLEET)
    site.work()
    return uuids


def chain(site, **db_fields):
    """A database and a larger instance that requires it, so that the one with the rule has the first move."""
    return [*site.fill(1, tags={"role": "db"}, **db_fields), *site.fill(1, memory_mb=1024, **NEEDS_DB)]


def limit(site, *counts):
    for name, count in zip(OTHERS, counts, strict=True):
        site.limit(name, count)


def nodes_of(site, uuids):
    return [site.instance(uuid).node for uuid in uuids]


def finish(site, task):
    for _ in range(4):
        site.work()
        task = site.run(task, 3)
    return task


def operations_of(task, uuids):
    by_uuid = {move.instance_uuid: move.operation_id for move in task.moves}
    return [by_uuid[uuid] for uuid in uuids]


def broken(site):
    return {found.instance for found in broken_constraints(site.db, site.context.configuration())}


def give_gpus(site, **counts):
    for name, count in counts.items():
        node_registry.update(site.db, name, {"gpu_count": count, "gpu_kind": "a100"}, by=FLEET)


def kill_destination(site, name):
    """The time that its worker has for taking a move passes too."""
    site.kill(name)
    execute(site.db, "UPDATE task_moves SET retry_at = 0")


@pytest.mark.parametrize("group", [mutual, chain])
def test_drain_reserves_for_all_members_where_the_dry_run_said(site, group):
    uuids = group(site)
    limit(site, 1, 2, 1)

    task = site.drain(parallel=1)
    assert [move.destination for move in task.moves] == ["n3", "n3"]
    task = site.step(task)
    assert site.status() == ("draining", 2)
    site.elect()

    assert (finish(site, task).state, nodes_of(site, uuids)) == ("done", ["n3", "n3"])
    for row in rows(site.db, "SELECT id FROM decisions WHERE reason = 'migrate'"):
        assert_replays(site.context, row["id"])


def test_drain_moves_no_member_until_all_have_room(site):
    uuids = chain(site)
    limit(site, 1, 1, 1)

    assert not drain.preview(site.context, "n1").details["go"]
    task = site.run(site.drain(), 2)
    assert (task.progress["waiting"], site.status(), nodes_of(site, uuids)) == (2, ("draining", 0), ["n1", "n1"])

    site.limit("n4", 2)
    assert (finish(site, task).state, nodes_of(site, uuids)) == ("done", ["n4", "n4"])


def test_room_that_goes_before_the_commit_leaves_no_member_reserved(site):
    mutual(site)
    site.limit("n2", 2)

    def take_room(point):
        if point == "place_after_decide":
            site.create("rival", placement={"node": "n2"})

    task = site.step(site.drain(destinations=["n2"]), replace(site.context, fault=take_room))

    assert (task.progress["waiting"], site.status(), site.differences()) == (2, ("draining", 0), [])
    assert site.count("operations WHERE kind = 'migrate'") == 0


def test_rules_of_members_are_checked_under_the_lock(site):
    site.fill(1, tags=["db"])
    site.fill(1, affinity={"require_with_tag": ["db"], "require_without_tag": ["noisy"]})

    def bring_neighbour(point):
        if point == "place_after_decide":
            site.create("rival", tags=["noisy"], placement={"node": "n2"})

    task = site.step(site.drain(destinations=["n2"]), replace(site.context, fault=bring_neighbour))

    assert (task.progress["waiting"], site.status()) == (2, ("draining", 0))


def test_member_whose_copy_fails_follows_the_others(site):
    db, web = chain(site)
    task = site.step(site.drain())
    moves = {move.instance_uuid: move for move in task.moves}
    destination = moves[web].destination
    carry_on(site, moves[web].operation_id)
    site.set_faults(destination, REFUSES)
    carry_on(site, moves[db].operation_id)
    assert nodes_of(site, [db, web]) == ["n1", destination]
    site.set_faults(destination, {})

    assert (finish(site, task).state, nodes_of(site, [db, web])) == ("done", [destination, destination])


@pytest.mark.parametrize("pinned", ["db", "web"])
def test_pinned_member_keeps_its_companions_unless_pins_are_ignored(site, pinned):
    pin = {"placement": {"node": "n1"}}
    uuids = site.fill(1, tags={"role": "db"}, **(pin if pinned == "db" else {}))
    uuids += site.fill(1, **NEEDS_DB, **(pin if pinned == "web" else {}))

    task = site.run(site.drain(), 2)
    assert (task.state, nodes_of(site, uuids)) == ("failed", ["n1", "n1"])
    assert sum("must stay together with" in move.why for move in task.moves) == 1

    task = finish(site, site.drain(destinations=["n2"], ignore_pins=True))
    assert (task.state, nodes_of(site, uuids)) == ("done", ["n2", "n2"])


def test_deleted_member_releases_waiting_companions(site):
    db, web = chain(site)
    limit(site, 1, 1, 1)
    task = site.run(site.drain(), 1)

    delete_instance(site.context, web, None, by=FLEET)

    assert (finish(site, task).state, site.instance(db).node in OTHERS) == ("done", True)


@pytest.mark.parametrize("arrived", [0, 1])
def test_cancelled_drain_releases_the_members_that_have_not_arrived(site, arrived):
    uuids = mutual(site)
    task = site.step(site.drain(destinations=["n2"]))
    for operation in operations_of(task, uuids[:arrived]):
        carry_on(site, operation)

    steps.cancel(site.context, task.id, by=FLEET)
    site.work()

    assert (site.status(), site.differences()) == (("enabled", 0), [])
    assert nodes_of(site, uuids) == (["n2", "n1"] if arrived else ["n1", "n1"])
    assert broken(site) == (set(uuids) if arrived else set())


def test_member_whose_migration_an_operator_cancels_is_not_tried_again(site):
    db, web = chain(site)
    task = site.step(site.drain(destinations=["n2"]))

    cancel(site.context, site.operation(*operations_of(task, [db])), by=FLEET)
    task = finish(site, task)

    assert (task.state, task.reason) == ("failed", "these instances could not move: i0")
    assert (nodes_of(site, [db, web]), site.status(), broken(site)) == (["n1", "n2"], ("cordoned", 0), {web})


@pytest.mark.parametrize("steps_done", [0, 1, 2])
def test_member_that_is_deleted_on_its_way_leaves_nothing_behind(site, steps_done):
    deleted, *others = mutual(site, 3)
    task = site.step(site.drain(destinations=["n2"]))
    for _ in range(steps_done):
        site.carry_out(*operations_of(task, [deleted]))

    delete_instance(site.context, deleted, None, by=FLEET)
    task = finish(site, task)
    site.work()

    assert (task.state, nodes_of(site, others), broken(site)) == ("done", ["n2", "n2"], set())
    assert (site.instance(deleted).state, site.charges(deleted), site.homes(deleted)) == ("deleted", [], [])


def test_member_waits_for_another_neighbour_if_the_required_one_is_deleted(site):
    db, web = chain(site)
    task = site.drain()

    delete_instance(site.context, db, None, by=FLEET)
    task = finish(site, task)
    assert (task.state, task.progress["waiting"]) == ("running", 1)

    site.create(tags={"role": "db"}, placement={"node": "n3"})
    assert (finish(site, task).state, site.instance(web).node) == ("done", "n3")


@pytest.mark.parametrize("is_one_prepared", [False, True])
def test_companions_go_elsewhere_if_their_destination_dies(site, is_one_prepared):
    uuids = mutual(site)
    task = site.step(site.drain())
    dead = task.moves[0].destination
    if is_one_prepared:
        site.carry_out(task.moves[0].operation_id)
    kill_destination(site, dead)
    site.set_faults("n1", {"failures": {"migrate": REFUSES["failures"]["receive"]}})
    site.work()
    site.set_faults("n1", {})

    task = finish(site, task)

    (node,) = set(nodes_of(site, uuids))
    assert (task.state, node in {"n1", dead}) == ("done", False)
    site.revive(dead)
    for uuid in uuids:
        assert_made_once(site, uuid)


@pytest.mark.parametrize("group", [mutual, chain])
def test_companions_rejoin_if_their_destination_dies_with_one_member(site, group):
    arrived, _ = uuids = group(site)
    site.publish(storage="nfs")
    task = site.step(site.drain(destinations=["n2"], allow_any=True))
    carry_on(site, *operations_of(task, [arrived]))
    kill_destination(site, "n2")
    task = site.run(task, 3)
    assert (task.progress["waiting"], nodes_of(site, uuids)) == (1, ["n2", "n1"])

    evacuation = site.run(site.evacuate("n2"), 4)

    assert (site.run(evacuation).state, finish(site, task).state, broken(site)) == ("done", "done", set())


def test_member_with_gpus_keeps_its_companions_on_a_draining_node(site):
    give_gpus(site, n1=1, n2=1)
    uuids = chain(site, gpus=1)

    task = site.run(site.drain(), 2)

    assert (task.state, nodes_of(site, uuids)) == ("failed", ["n1", "n1"])
    assert task.moves[0].why == "it must stay together with i0, which cannot move"


def test_evacuation_reserves_gpus_for_all_members_or_none(site):
    give_gpus(site, n1=2, n2=1, n3=2)
    uuids = mutual(site, gpus=1)

    def take_gpu(point):
        if point == "place_after_decide" and not rivals:
            rivals.append(site.create("rival", gpus=1, placement={"node": "n3"}))

    rivals = []
    task = site.step(site.evacuate(rebuild=True), replace(site.context, fault=take_gpu))
    task = site.step(task, replace(site.context, fault=take_gpu))
    assert (len(rivals), task.progress["waiting"], site.status()[1], site.differences()) == (1, 2, 0, [])

    give_gpus(site, n4=2)
    assert (site.run(task).state, nodes_of(site, uuids)) == ("done", ["n4", "n4"])
    site.revive()
    for uuid in uuids:
        assert_made_once(site, uuid)


def test_members_spread_over_a_rack_if_no_node_takes_all(site):
    for name, rack in (("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "b")):
        node_registry.update(site.db, name, {"labels": {"rack": rack}}, by=FLEET)
    limit(site, 1, 1, 1)
    site.fill(1, tags={"role": "db"})
    uuids = site.fill(1, placement_rules=[{**NEEDS_DB["placement_rules"][0], "within": "rack"}])

    task = finish(site, site.drain())

    assert (task.state, sorted(move.destination for move in task.moves)) == ("done", ["n3", "n4"])
    assert nodes_of(site, uuids)[0] in {"n3", "n4"}


def test_evacuation_restarts_companions_together(site):
    uuids = mutual(site, 3)
    limit(site, 2, 1, 3)
    site.publish(storage="nfs")

    task = site.evacuate()
    assert [move.destination for move in task.moves] == ["n4"] * 3

    assert (site.run(task).state, nodes_of(site, uuids)) == ("done", ["n4"] * 3)


def test_evacuation_saves_the_members_that_fit_without_the_others(site):
    db, web = chain(site)
    limit(site, 1, 0, 0)

    task = site.run(site.evacuate(rebuild=True), 4)
    assert (task.progress["waiting"], nodes_of(site, [db, web])) == (1, ["n2", "n1"])

    limit(site, 2, 2, 2)
    assert (site.run(task).state, nodes_of(site, [db, web])) == ("done", ["n2", "n2"])


def test_evacuation_leaves_companions_with_local_disks_lost(site):
    uuids = mutual(site)

    assert site.run(site.evacuate()).state == "done"
    assert [site.instance(uuid).state for uuid in uuids] == ["lost", "lost"]
