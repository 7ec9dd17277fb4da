"""Evacuations of a guest that has disks in shared and in local pools."""

from dataclasses import replace

import pytest

from fleet.ledger.records import events, operations
from fleet.ledger.records.snapshots import descents
from fleet.model.access.actor import FLEET
from fleet.model.data_disks import as_stored
from fleet.model.disks import Disk
from fleet.model.errors import Conflict
from fleet.model.tasks.task import Move
from fleet.services.audit import domain_audit
from fleet.services.disk_snapshots import history
from fleet.services.fencing import fence_findings
from fleet.services.inventory import nodes
from fleet.services.operations.deletion import clean
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.moves import displaced_disks
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.recovery import lost_node, removed_node, returned_instances
from fleet.services.tasks import evacuate, steps
from fleet.services.tasks.evacuation_verdicts import NOT_ANNOUNCED, ROLL_BACK
from tests.support.api.api_client import client_for
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, stop, taken
from tests.support.rigs.domains import ADMIN, ledger_state
from tests.support.rigs.pool_files import PoolFiles
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
DATA = Disk("data", 2, "fast")
LOGS = Disk("logs", 3, "bulk")
REMOVED = Disk("removed", 4)
SCRATCH = Disk("scratch", 1, "fast", snapshot=False)
BOTH = {"default": "nfs", "fast": "nfs-2"}


class Died(BaseException):
    pass


@pytest.fixture
def files(site: Outage) -> PoolFiles:
    """n2 and n3 reach all disks but `logs`, and n4 only the root disk. A disk was removed since the snapshot."""
    files = PoolFiles(site, n1=BOTH, n2=BOTH, n3=BOTH, n4={"default": "nfs"})
    uuid = files.create(DATA, LOGS, SCRATCH, REMOVED)
    taken(site, uuid)
    site.driver("n1").release_disk(uuid, REMOVED.name)
    site.driver("n1").delete_disk(uuid, REMOVED)
    files.list_disks(DATA, LOGS, SCRATCH)
    return files


def foreseen(site: Outage, **options: bool) -> Move:
    site.kill("n1")
    site.context.views.refresh()
    return evacuate.preview(site.context, "n1", **options).moves[0]


def actions(move: Move) -> list[str]:
    return [disk["fate"] for disk in move.details["disks"]]


def by_disk(files: PoolFiles) -> dict[str, str]:
    return {name: content for (place, name), content in files.contents.items() if not place.startswith("n1/")}


# The guest has run on these disks before the death of its destination, so they stay as leftovers.
BOOTED_DISKS = dict.fromkeys(("root", "data", "logs", "removed"), "snapshot")


def set_aside(files: PoolFiles) -> dict[str, str]:
    return {disk: content for (_place, disk, _suffix), content in files.aside.items()}


def lose_destination(site: Outage) -> str:
    """Let the destination of a restore die after it has started the guest. Return its name."""

    def die(point: str) -> None:
        if point == "worker_after_hypervisor_evacuate":
            raise Died

    task = site.step(site.evacuate(restore=True, roll_back=True))
    (move,) = task.moves
    with pytest.raises(Died):
        site.carry_out(move.operation_id, fault=die)
    steps.cancel(site.context, task.id, by=FLEET)
    site.run(site.evacuate(move.destination))
    return move.destination


def test_guest_with_reachable_disks_restarts_whatever_the_options(site: Outage) -> None:
    files = PoolFiles(site, n1=BOTH, n2={"default": "nfs"}, n3=BOTH)
    uuid = files.create(DATA)
    taken(site, uuid)
    files.list_disks(replace(DATA, size_gb=9), unconfirmed=["data"])
    site.publish("n3", **files.metrics("n3", offline="fast"))
    move = foreseen(site, restore=True, rebuild=True)
    assert (move.state, actions(move)) == ("waiting", ["kept", "kept"])
    assert "Its disk data may come back empty" in move.details["data_lost"]
    assert ["empty" in disk["data_lost"] for disk in move.details["disks"]] == [False, True]
    assert fence_findings.find(site.context, nodes.get(site.db, "n1"), is_off=False).stuck_guests

    site.publish("n3", **files.metrics("n3"))
    assert not fence_findings.find(site.context, nodes.get(site.db, "n1"), is_off=False).stuck_guests
    site.run(site.evacuate(restore=True, rebuild=True))
    files.revive("n1")
    assert (ledger_state(site, uuid), site.instance(uuid).unconfirmed_disks) == (("running", "n3", 1), ())
    assert (by_disk(files), files.aside, site.states("n1")) == ({"root": "own", "data": "own"}, {}, {})


def test_guest_waits_if_no_single_node_reaches_its_disks(site: Outage) -> None:
    PoolFiles(site, n1=BOTH, n2={"default": "nfs"}, n3={"fast": "nfs-2"}).create(DATA)
    move = foreseen(site, rebuild=True)
    assert move.state == "waiting"
    assert "all its shared pools (default, fast)" in move.why


def test_restore_keeps_a_reachable_disk_that_was_added_anew(site: Outage, files: PoolFiles) -> None:
    files.list_disks(SCRATCH)
    files.list_disks(DATA, LOGS, SCRATCH)
    task = site.run(site.evacuate(restore=True, roll_back=True))

    (move,) = client_for(site.context).get(f"/tasks/{task.id}").json()["moves"]
    assert [disk["fate"] for disk in move["disks"]] == ["set_aside", "kept", "restored", "kept", "added"]
    assert "All data on its disk logs: the snapshot holds another disk" in move["data_lost"]
    assert {name for name, content in by_disk(files).items() if content == "own"} == {"data", "scratch"}
    assert site.instance(files.uuid).disk_ids.keys() == {"data"}


def test_blank_disk_is_another_disk(site: Outage, files: PoolFiles) -> None:
    site.run(site.evacuate(rebuild=True))
    stop(site, files.uuid)
    with pytest.raises(Conflict, match="would overwrite the disk logs"):
        restore_instance(site.context, files.uuid, None, listed(site)[0].name, by=FLEET)


@pytest.mark.parametrize("is_chosen", [False, True])
def test_restore_replaces_only_the_lost_disks(site: Outage, files: PoolFiles, is_chosen: bool) -> None:
    (snapshot,) = listed(site)
    options = {"snapshots": {files.uuid: snapshot.uuid}} if is_chosen else {"restore": True}
    (move,) = site.run(site.evacuate(**options)).moves
    files.revive("n1")

    assert actions(move) == ["kept", "kept", "restored", "kept"]
    assert "All that it wrote to its disk logs since snapshot" in move.details["data_lost"]
    assert f"It keeps its newer disks root, data; {ROLL_BACK}." in move.details["data_lost"]
    assert by_disk(files) == {"root": "own", "data": "own", "logs": "snapshot", "scratch": "own"}
    assert [disk for _place, disk, _suffix in files.aside] == ["logs"]
    instance = site.instance(files.uuid)
    assert (instance.state, instance.data_disks) == ("running", (DATA, LOGS, SCRATCH))
    assert not site.driver(instance.node).guest(files.uuid).traits.own_disk
    assert history.newest_ancestor(site.db, instance) == (listed(site)[0], True)
    assert (operations.all_open(site.db, files.uuid), domain_audit.audit(site.context).differences) == ([], [])


def test_lost_scratch_disk_sends_no_other_disk_back(site: Outage) -> None:
    files = PoolFiles(site, n1=BOTH, n2=BOTH)
    taken(site, files.create(DATA, replace(SCRATCH, pool="bulk")))

    (move,) = site.run(site.evacuate(restore=True)).moves

    assert (move.details["action"], actions(move)) == ("rebuild", ["kept", "kept", "blank"])
    assert by_disk(files) == {"root": "own", "data": "own", "scratch": "blank"}


def test_roll_back_reaches_the_plan_and_needs_a_snapshot(site: Outage, files: PoolFiles) -> None:
    site.kill("n1")
    api = client_for(site.context)
    body = {"dry_run": True, "roll_back": True}

    assert "needs `restore` or `snapshots`" in api.post("/nodes/n1/evacuate", json=body).text
    (move,) = api.post("/nodes/n1/evacuate", json=body | {"restore": True}).json()["moves"]
    assert move["disks"][0]["fate"] == "set_aside"


def test_roll_back_takes_all_disks_of_the_snapshot_and_deletes_none(site: Outage, files: PoolFiles) -> None:
    assert "no other node has its disk logs; --restore" in foreseen(site).why
    (move,) = site.run(site.evacuate(restore=True, roll_back=True)).moves
    files.revive("n1")

    assert actions(move) == ["set_aside", "set_aside", "restored", "kept", "added"]
    assert by_disk(files) == dict.fromkeys(["root", "data", "logs", "removed"], "snapshot") | {"scratch": "own"}
    assert {key[1]: content for key, content in files.aside.items()} == dict.fromkeys(["root", "data", "logs"], "own")
    assert site.instance(files.uuid).disks == (Disk("root", 1), DATA, LOGS, SCRATCH, REMOVED)
    assert (operations.all_open(site.db, files.uuid), domain_audit.audit(site.context).differences) == ([], [])


def test_rebuild_of_a_data_disk_keeps_the_root_disk_and_its_descent(site: Outage, files: PoolFiles) -> None:
    descent = descents.get(site.db, files.uuid)
    (move,) = site.run(site.evacuate(rebuild=True)).moves
    assert move.details["data_lost"].startswith("All data on its disk logs.")
    assert by_disk(files) == {"root": "own", "data": "own", "logs": "blank", "scratch": "own"}
    assert descents.get(site.db, files.uuid) == descent


def test_disk_that_was_announced_as_kept_is_never_replaced(site: Outage, files: PoolFiles) -> None:
    task = site.evacuate(rebuild=True)
    for name in ("n2", "n3"):
        nodes.remove(site.db, name, ADMIN)
    assert site.run(task).moves[0].why == NOT_ANNOUNCED


@pytest.mark.parametrize("roll_back", [False, True])
def test_failed_restore_leaves_the_disks_as_they_were(site: Outage, files: PoolFiles, roll_back: bool) -> None:
    before = dict(files.contents)
    for name in ("n2", "n3"):
        site.set_faults(name, {"failures": {"create": {"probability": 1.0, "fault": "refused", "transient": False}}})
    assert site.run(site.evacuate(restore=True, roll_back=roll_back), rounds=20).state == "failed"
    site.work()
    assert (files.contents, files.aside) == (before, {})


def test_source_returns_only_with_its_own_disks(site: Outage, files: PoolFiles) -> None:
    before = dict(files.contents)
    destination = lose_destination(site)
    with pytest.raises(Conflict, match="puts back"):
        cancel(site.context, displaced_disks.open_clean_ups(site.db, files.uuid)[0], by=FLEET)
    site.publish("n1", **files.metrics("n1"))
    returned_instances.resume_returned(site.context)
    instance = site.instance(files.uuid)
    assert (instance.state, instance.lost_from) == ("lost", "stale_memory")

    files.revive("n1")
    files.revive(destination)
    assert (files.contents, ledger_state(site, files.uuid)) == (before, ("running", "n1", 1))
    assert set_aside(files) == BOOTED_DISKS


def test_next_evacuation_puts_the_disks_back_first(site: Outage, files: PoolFiles) -> None:
    destination = lose_destination(site)
    site.run(site.evacuate(rebuild=True))
    files.revive(destination)
    assert by_disk(files) == {"root": "own", "data": "own", "logs": "blank", "scratch": "own"}


def test_another_node_puts_the_disks_back_for_a_source_that_is_given_up(site: Outage, files: PoolFiles) -> None:
    before = dict(files.contents)
    destination = lose_destination(site)
    lost_node.give_up(site.context, "n1", ADMIN)
    files.revive(destination)
    assert (files.contents, set_aside(files)) == (before, BOOTED_DISKS)


def test_put_back_waits_for_the_next_node_of_the_storage(site: Outage, files: PoolFiles) -> None:
    before = dict(files.contents)
    destination = lose_destination(site)
    (other,) = {"n2", "n3"} - {destination}
    site.kill(other)
    lost_node.give_up(site.context, "n1", ADMIN)
    site.work()
    assert files.aside  # n4 is active, but reaches only the root disk

    files.revive(other)
    removed_node.end_stranded(site.context)
    lost_node.give_up(site.context, other, ADMIN)
    files.revive(destination)
    removed_node.end_stranded(site.context)
    site.work()
    assert (files.contents, set_aside(files)) == (before, BOOTED_DISKS)


def test_delete_of_lost_instance_without_data_disks_frees_shared_storage(site: Outage) -> None:
    files = PoolFiles(site, n1=BOTH, n2=BOTH)
    files.create()
    site.kill("n1")
    lost_node.give_up(site.context, "n1", ADMIN)
    delete_instance(site.context, files.uuid, None, by=FLEET)
    site.work()
    assert files.contents == {}


@pytest.mark.parametrize("is_given_up", [False, True])
def test_delete_of_lost_instance_frees_shared_storage(site: Outage, files: PoolFiles, is_given_up: bool) -> None:
    site.run(site.evacuate())
    if is_given_up:
        lost_node.give_up(site.context, "n1", ADMIN)
    delete_instance(site.context, files.uuid, None, by=FLEET)
    site.work()
    assert files.contents == {("n1/bulk", "logs"): "own"}


def test_unfinished_create_needs_no_file_in_a_shared_pool(site: Outage) -> None:
    files = PoolFiles(site, n1=BOTH, n2=BOTH, n3=BOTH, n4=BOTH)
    site.create(placement={"node": "n1"}, data_disks=as_stored([DATA, LOGS]))
    assert site.run(site.evacuate()).state == "done"
    assert by_disk(files) == dict.fromkeys(["root", "data", "logs"], "blank")


def test_disks_that_stay_aside_after_a_delete_are_reported(site: Outage, files: PoolFiles) -> None:
    lose_destination(site)
    (clean_up,) = displaced_disks.open_clean_ups(site.db, files.uuid)
    delete_instance(site.context, files.uuid, None, by=FLEET)
    files.revive("n1")

    suffix = displaced_disks.recorded_in(clean_up).suffix
    assert files.aside["nfs-2", "data", suffix] == "own"
    assert f"fast/{files.uuid}.{suffix}" in str(events.listing(site.db, "node", "n1"))
    assert clean.DISK_KEPT in str(events.listing(site.db, "instance", files.uuid))
