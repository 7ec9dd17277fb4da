"""Disks from snapshots: a restore, a create and an evacuation."""

from dataclasses import replace

import pytest

from fleet.ledger.records import events, images
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, InstanceProtected, InvalidRequest, NotFound
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.instances.update import InstanceUpdate
from fleet.model.nodes.abilities import Abilities
from fleet.model.request import InstanceRequest
from fleet.services.disk_snapshots import catalogue
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.node import guests
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.tasks import evacuate
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import stop, store_of, taken
from tests.support.rigs.operation_steps import begin
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def protect(site: Outage, uuid: str, protected: bool = True) -> None:
    update_instance(site.context, uuid, None, InstanceUpdate(protected=protected), by=FLEET)


def test_restore_needs_a_stopped_unprotected_instance_of_the_same_namespace(site: Outage) -> None:
    (uuid,) = site.fill(1)
    snapshot = taken(site, uuid, "good")
    with pytest.raises(Conflict, match="only a stopped one"):
        restore_instance(site.context, uuid, None, "good", by=FLEET)
    stop(site, uuid)
    protect(site, uuid)
    with pytest.raises(InstanceProtected):
        restore_instance(site.context, uuid, None, "good", by=FLEET)
    protect(site, uuid, False)

    namespaces.ensure(site.db, "other")
    with pytest.raises(NotFound, match="other namespaces"):
        create_instance(site.context, "other", InstanceRequest(cpus=1, memory_mb=64, snapshot=snapshot.uuid), by=FLEET)
    execute(site.db, "UPDATE disk_snapshots SET namespace = 'other'")
    with pytest.raises(NotFound, match="other namespaces"):
        restore_instance(site.context, uuid, None, snapshot.uuid, by=FLEET)


def test_larger_disk_is_advised_only_if_the_snapshot_fits_otherwise(site: Outage) -> None:
    (uuid,) = site.fill(1)
    taken(site, uuid, "large")
    stop(site, uuid)
    execute(site.db, "UPDATE disk_snapshots SET disk_gb = disk_gb + 1")
    with pytest.raises(Conflict, match="resize the instance"):
        restore_instance(site.context, uuid, None, "large", by=FLEET)

    execute(site.db, "UPDATE disk_snapshots SET disk_gb = 50000")
    with pytest.raises(Conflict, match="cannot grow on its node now; a new instance from it would be refused too"):
        restore_instance(site.context, uuid, None, "large", by=FLEET)

    (other,) = site.fill(1)  # the snapshot's own instance would get its firmware back
    stop(site, other)
    execute(site.db, "UPDATE disk_snapshots SET firmware = 'uefi'")
    with pytest.raises(Conflict, match="another architecture, firmware or kernel"):
        restore_instance(site.context, other, None, "large", by=FLEET)


def test_open_restore_holds_its_snapshot_and_ends_the_sleep(site: Outage) -> None:
    (uuid,) = site.fill(1, sleep_after_idle_seconds=60)
    snapshot = taken(site, uuid)
    site.driver("n1").save(uuid, lambda _report: None, lambda: False)
    execute(site.db, "UPDATE instances SET state = 'stopped', sleeping = 1")

    cancelled = restore_instance(site.context, uuid, None, snapshot.name, by=FLEET).operation_id or ""
    cancel(site.context, site.operation(cancelled), by=FLEET)
    assert site.instance(uuid).sleeping
    operation = restore_instance(site.context, uuid, None, snapshot.name, by=FLEET).operation_id or ""
    assert restore_instance(site.context, uuid, None, snapshot.uuid, by=FLEET).operation_id == operation
    with pytest.raises(Conflict, match="is getting its disk"):
        catalogue.delete(site.context, snapshot, by="test")
    with pytest.raises(Conflict, match="is being replaced"):
        protect(site, uuid)

    assert site.carry_out(operation) == "done"
    assert (site.instance(uuid).shown_state, site.instance(uuid).guest["own_disk"]) == ("stopped", True)
    catalogue.delete(site.context, snapshot, by="test")
    assert store_of(site).uuids() == set()


def test_create_holds_its_snapshot_while_it_waits_for_capacity(site: Outage) -> None:
    (uuid,) = site.fill(1, disk_gb=2)
    snapshot = taken(site, uuid, "base")
    with pytest.raises(InvalidRequest, match="at least 2"):
        site.accept(snapshot="base", disk_gb=1)
    site.limit("n1", 1)
    site.schedule("cordoned", *sites.OTHERS)
    site.context.views.refresh()
    waiting = site.accept(snapshot="base", disk_gb=0, wait_for_capacity_seconds=600)
    assert (waiting.state, site.instance(waiting.uuid).disk_gb) == ("pending", 2)
    with pytest.raises(Conflict, match="is getting its disk"):
        catalogue.delete(site.context, snapshot, by="test")
    delete_instance(site.context, waiting.uuid, None, by=FLEET)
    catalogue.delete(site.context, snapshot, by="test")


def test_evacuation_restores_the_latest_snapshot_and_says_how_old_it_is(site: Outage) -> None:
    saved, unsaved, protected = site.fill(3)
    taken(site, saved, "older")
    latest = taken(site, saved, "latest")
    taken(site, protected)
    protect(site, protected)
    execute(site.db, "UPDATE disk_snapshots SET taken_at = taken_at - 7200000000")
    site.kill("n1")

    moves = {move.instance_uuid: move for move in evacuate.preview(site.context, "n1").moves}
    assert "--restore uses its snapshot latest" in moves[saved].why
    moves = {move.instance_uuid: move for move in evacuate.preview(site.context, "n1", restore=True).moves}
    assert [moves[uuid].details["action"] for uuid in (saved, unsaved, protected)] == ["restore", "lost", "lost"]
    assert moves[saved].details["snapshot"] == latest.uuid
    assert "snapshot latest, which is 2h" in moves[saved].details["data_lost"]

    assert site.run(site.evacuate(restore=True, rebuild=True)).state == "done"
    outcomes = [(site.instance(uuid).state, site.instance(uuid).guest.get("own_disk")) for uuid in moves]
    assert dict(zip(moves, outcomes, strict=True)) == {
        saved: ("running", True),
        unsaved: ("running", None),
        protected: ("lost", None),
    }


def test_damaged_snapshot_leaves_the_instance_lost_with_its_disk(site: Outage) -> None:
    (uuid,) = site.fill(1)
    snapshot = taken(site, uuid)
    (store_of(site).folder / snapshot.uuid / "disk.qcow2").write_bytes(bytes(snapshot.size_bytes))
    task = site.run(site.evacuate(restore=True), rounds=20)
    assert task.state == "failed"
    assert "the snapshot is damaged: a file has no valid qcow2 header" in task.moves[0].why
    assert (site.instance(uuid).state, site.homes(uuid)) == ("lost", ["n1"])


def test_operator_chooses_another_snapshot_after_a_damaged_one(site: Outage) -> None:
    uuid, other = site.fill(2)
    older = taken(site, uuid, "older")
    damaged = taken(site, uuid)
    taken(site, other)
    increment = store_of(site).path_of(damaged, "disk")
    increment.write_bytes(bytes(increment.stat().st_size))
    assert f"--snapshot {uuid}=older" in site.run(site.evacuate(snapshots={uuid: damaged.uuid}), rounds=20).reason

    task = site.run(site.evacuate(snapshots={site.instance(uuid).name: "older"}), rounds=20)

    (move,) = [move for move in task.moves if move.instance_uuid == uuid]
    assert (task.state, site.operation(move.operation_id).params["snapshot"]) == ("done", older.uuid)
    assert [site.instance(one).state for one in (uuid, other)] == ["running", "lost"]


def test_choice_that_cannot_be_followed_is_refused_and_never_replaced(site: Outage) -> None:
    uuid, protected = site.fill(2)
    chosen = taken(site, uuid, "chosen")
    taken(site, uuid, "large")
    execute(site.db, "UPDATE disk_snapshots SET disk_gb = disk_gb + 1 WHERE name = 'large'")
    protect(site, protected)
    for snapshots, problem in (
        ({"absent": "chosen"}, "node n1 has no instance absent"),
        ({uuid: "absent"}, f"instance {uuid}: namespace .* has no snapshot 'absent'"),
        ({"i0": "large"}, "instance i0: snapshot large needs a disk of"),
        ({protected: "chosen"}, "a protected instance is never rebuilt"),
    ):
        with pytest.raises((Conflict, NotFound), match=problem):
            site.evacuate(snapshots=snapshots)

    task = site.evacuate(restore=True, rebuild=True, snapshots={uuid: "chosen"})
    catalogue.delete(site.context, chosen, by="test")

    assert site.run(task).state == "done"
    assert site.instance(uuid).state == "lost"


def test_restore_of_another_instances_snapshot_warns(site: Outage) -> None:
    web, db = site.fill(2)
    taken(site, web, "of-web")
    taken(site, db, "of-db")
    stop(site, db)
    own = restore_instance(site.context, db, None, "of-db", by=FLEET)
    site.carry_out(own.operation_id)

    foreign = restore_instance(site.context, db, None, "of-web", by=FLEET)
    assert restore_instance(site.context, db, None, "of-web", by=FLEET) == foreign
    site.carry_out(foreign.operation_id)

    assert (own.warnings, [web in warning for warning in foreign.warnings]) == ((), [True])
    recorded = [event for event in events.listing(site.db, "instance", db) if "taken_of" in event.payload]
    assert {(event.message, event.level, event.payload["taken_of"]) for event in recorded} == {
        ("instance restore requested", "warning", web),
        ("instance restored", "warning", web),
    }


def test_snapshot_keeps_the_files_of_a_kernel_image_only(site: Outage) -> None:
    disk = Image(
        id=site.context.new_uuid(),
        name="disk",
        format=ImageFormat.QCOW2,
        arch="amd64",
        min_disk_gb=1,
        file=ImageFile("d" * 64, 1),
    )
    files = {"file": ImageFile("a" * 64, 1), "initrd": ImageFile("b" * 64, 1)}
    kernel = replace(disk, id=site.context.new_uuid(), name="kernel", format=ImageFormat.KERNEL, **files)
    snapshots = []
    for image in (disk, kernel):
        images.add(site.db, image, by=FLEET)
        (uuid,) = site.fill(1, image=image.name)
        snapshots.append(taken(site, uuid, image.name))
        site.carry_out(delete_instance(site.context, uuid, None, by=FLEET).operation_id or "")
        images.remove(site.db, image.name, by=FLEET)

    images.delete_unused(site.db)
    assert images.stored_digests(site.db) == {"a" * 64, "b" * 64}
    for snapshot in snapshots:
        catalogue.delete(site.context, snapshot, by="test")
    assert images.delete_unused(site.db) == 2


def test_migration_behind_a_restore_does_not_go_to_a_node_without_the_restored_devices(site: Outage) -> None:
    (uuid,) = site.fill(1, virtual_hardware={"disk_bus": "sata"})
    snapshot = taken(site, uuid)
    stop(site, uuid)
    execute(site.db, "UPDATE instances SET request = JSON_REMOVE(request, '$.virtual_hardware')")
    execute(site.db, "UPDATE instances SET guest = JSON_REMOVE(guest, '$.virtual_hardware')")
    restore = restore_instance(site.context, uuid, None, snapshot.name, by=FLEET).operation_id or ""
    migration = begin(site, uuid, "n2")
    guests.report_worker(site.as_node("n2").scope, "n2", Abilities(version="1"))

    assert site.carry_out(restore) == "done"
    assert site.carry_out(migration) == "failed"
    assert "lacks the feature `sata`" in (site.operation(migration).error or "")
    assert site.homes(uuid) == ["n1"]
