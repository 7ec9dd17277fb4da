"""A disk that was added anew under an old name, and the restore of single disks."""

from dataclasses import replace

import pytest

from fleet.agent.changes.update import write_record
from fleet.ledger.records import operations
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.actor import FLEET
from fleet.model.data_disks import as_stored
from fleet.model.disks import Disk
from fleet.model.errors import Conflict, Forbidden
from fleet.services.audit import adopt
from fleet.services.base.calls import NodeScope
from fleet.services.disk_snapshots import catalogue, history
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.inventory import nodes
from fleet.services.operations.disks.disk_requests import AddDisk, RemoveDisk, UpdateDisk
from fleet.services.operations.engine.guest_facts import has_own_disk
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot_transfers import open_variables
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import change, listed, start_scheduled, stop, store_of, taken
from tests.support.rigs.operation_steps import forked, running
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger

DATA = Disk("data", 2)
LOGS = Disk("logs", 1)
NEW_DATA = Disk("data", 1)
ADD_ANEW = (RemoveDisk("data"), AddDisk(NEW_DATA))


@pytest.fixture
def uuid(site: Outage) -> str:
    """A stopped instance with the snapshot `first`."""
    (uuid,) = site.fill(1, data_disks=as_stored([DATA, LOGS]), snapshot_every_seconds=86_400, snapshot_keep=1)
    stop(site, uuid)
    taken(site, uuid, "first")
    return uuid


def restore(site: Outage, uuid: str, snapshot: str, *disks: str) -> str:
    accepted = restore_instance(site.context, uuid, None, snapshot, disks=disks or None, by=FLEET)
    assert site.carry_out(accepted.operation_id) == "done"
    return "\n".join(accepted.warnings)


def assert_refused(site: Outage, uuid: str, snapshot: str) -> None:
    with pytest.raises(Conflict, match=r"`--disk root --disk logs` restores only the rest; add `--disk data`"):
        restore_instance(site.context, uuid, None, snapshot, by=FLEET)


def next_scheduled(site: Outage) -> str:
    start_scheduled(site)
    site.work()
    return listed(site)[0].name


def test_new_disk_is_overwritten_only_if_it_is_named(site: Outage, uuid: str) -> None:
    change(site, uuid, *ADD_ANEW)
    taken(site, uuid, "second")
    assert_refused(site, uuid, "first")

    assert "different moments" in restore(site, uuid, "first", "root", "logs")
    assert site.instance(uuid).data_disks == (LOGS, NEW_DATA)
    assert_refused(site, uuid, "first")

    assert "overwrites the disk data" in restore(site, uuid, "first", "data")
    assert site.instance(uuid).data_disks == (LOGS, DATA)
    assert_refused(site, uuid, "second")
    assert restore(site, uuid, "first") == ""
    assert site.differences() == []


def test_restore_that_dies_with_its_node_keeps_its_snapshot(site: Outage, uuid: str) -> None:
    restore_instance(site.context, uuid, None, next_scheduled(site), by=FLEET)
    execute(site.db, "UPDATE operations SET step = 'replace' WHERE kind = 'restore'")
    assert listed(site)[0].rotating

    site.kill("n1")
    site.run(site.evacuate())

    assert not listed(site)[0].rotating


def test_snapshot_of_0_3_0_matches_by_name(site: Outage, uuid: str) -> None:
    execute(site.db, "UPDATE disk_snapshots SET data_disks = JSON_REMOVE(data_disks, '$.ids')")
    change(site, uuid, *ADD_ANEW)
    assert restore(site, uuid, "first") == ""


def test_identity_passes_to_copies_and_survives_a_rebuild(site: Outage, uuid: str) -> None:
    change(site, uuid, *ADD_ANEW)
    taken(site, uuid, "second")
    execute(site.db, "DELETE FROM disk_snapshots")
    list(rebuild(site.db, store_of(site), "test", dry_run=False))
    write_record(site.as_node("n1"), site.driver, uuid)
    (domain,) = site.driver("n1").domains()
    unknown = replace(domain, uuid=site.context.new_uuid())
    fork = forked(site, uuid)
    site.carry_out(fork.operation_id)

    for copy in (fork.uuid, running(site, "n2", snapshot="second")):
        stop(site, copy)
        assert_refused(site, copy, "first")
        restore(site, copy, "second")
    rebuilt = adopt.record_instance(site.context, nodes.get(site.db, "n1"), unknown, "system", "test")
    assert_refused(site, rebuilt.uuid, "first")
    assert rebuilt.disk_ids == site.instance(uuid).disk_ids


@pytest.mark.parametrize("is_removed_by_0_3_0", [False, True])
def test_last_copy_of_a_removed_disk_leaves_the_rotation(site: Outage, uuid: str, *, is_removed_by_0_3_0: bool) -> None:
    execute(site.db, "UPDATE snapshot_schedules SET keep = 3")
    next_scheduled(site)
    next_scheduled(site)
    last_copy = listed(site)[0]
    change(site, uuid, UpdateDisk("data", snapshot=False))
    next_scheduled(site)
    change(site, uuid, *ADD_ANEW)
    assert [snapshot.rotating for snapshot in listed(site)] == [True, False, True, False]
    with pytest.raises(Conflict):  # a rotation that had read its list before
        disk_snapshots.delete(site.db, last_copy, reason=disk_snapshots.ROTATION, by=FLEET)

    if is_removed_by_0_3_0:
        execute(site.db, "UPDATE disk_snapshots SET rotating = scheduled")
    execute(site.db, "UPDATE snapshot_schedules SET keep = 1")
    newest = next_scheduled(site)
    assert [snapshot.name for snapshot in listed(site)] == [newest, last_copy.name, "first"]


@pytest.mark.parametrize("disk", ["root", "data"])
def test_evacuation_does_not_undo_the_restore_of_one_disk(site: Outage, uuid: str, disk: str) -> None:
    def newest() -> tuple[str, bool] | None:
        ancestor = history.newest_ancestor(site.db, site.instance(uuid))
        return ancestor and (ancestor.snapshot.name, ancestor.is_certain)

    taken(site, uuid, "rejected")
    restore(site, uuid, "first", disk)
    assert has_own_disk(site.instance(uuid)) is (disk == "root")
    assert newest() == ("first", True)

    catalogue.delete(site.context, catalogue.find(site.db, "first", None), by="test")
    assert newest() == (None if disk == "root" else ("rejected", False))
    taken(site, uuid, "mixed")
    assert newest() == ("mixed", True)


def test_restore_of_one_disk_never_becomes_a_wider_one(site: Outage, uuid: str) -> None:
    client = client_for(site.context)
    answers = [
        client.post(f"/instances/{uuid}/restore", json={"snapshot": "first", "disks": disks})
        for disks in ([], ["dat"], ["data"], ["data", "data"], ["logs"], None)
    ]
    assert [answer.status_code for answer in answers] == [400, 404, 202, 202, 409, 409]

    leased = operations.lease(site.db, answers[2].json()["operation_id"], "w", 60)
    with pytest.raises(Forbidden, match="does not restore a disk root"):
        open_variables(NodeScope(site.db, site.context), Lease(leased.uuid, leased.number))
