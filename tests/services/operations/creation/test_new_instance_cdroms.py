"""A create with a CD-ROM: what follows from it, where it is placed, and what is refused."""

import pytest

from fleet.ledger.records import images, instances
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, InvalidRequest, NoSuch
from fleet.model.image import Firmware, ImageFormat
from fleet.model.instances.instance_group import GroupRequest
from fleet.model.instances.update import InstanceUpdate
from fleet.model.nodes.features import Feature
from fleet.model.request import InstanceRequest
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.create_group import create_group
from fleet.services.operations.creation.wait_queue import WaitQueue
from tests.support.ledger.fleet_setup import NAMESPACE, rows
from tests.support.ledger.network_setup import offer, stored
from tests.support.services.placement_setup import context, create, created, node, overtaken, redirected, refused
from tests.support.storage.iso_files import add_iso

BOX = {"cdroms": ["installer"], "disk_gb": 20}
SMALL = {"cpus": 1, "memory_mb": 64}
INSTALLER = {"firmware": "bios", "seed": False, "tablet": True, "drives": True}


def host(ctx, name, **abilities):
    node(ctx.database, ctx, name, blobs_share_instances_disk=True)
    offer(ctx, name, "lan", **abilities)


@pytest.fixture
def ctx(db):
    ctx = context(db, scheduler_target_load="0")
    host(ctx, "a")
    add_iso(db)
    add_iso(db, "modern", firmware=Firmware.UEFI, min_disk_gb=8)
    add_iso(db, "arm", arch="arm64", firmware=Firmware.UEFI)
    add_iso(db, "debian", format=ImageFormat.QCOW2, min_disk_gb=2)
    return ctx


def without(feature):
    return tuple(set(Feature) - {feature})


def test_what_a_request_leaves_out_follows_from_what_it_boots(ctx):
    for body, hardware, cdroms in (
        (BOX, INSTALLER, ["installer"]),
        (BOX | {"cdroms": ["modern", ""]}, INSTALLER | {"firmware": "uefi"}, ["modern"]),
        (BOX | {"cdroms": [""]}, {"seed": False, "tablet": True, "drives": True}, None),
        (
            BOX | {"virtual_hardware": {"firmware": "uefi", "seed": True, "tablet": False}},
            {"firmware": "uefi", "drives": True},
            ["installer"],
        ),
        ({"image": "debian", "cdroms": ["", "arm"]}, {"drives": True}, ["", "arm"]),
        ({"image": "debian", "virtual_hardware": {"firmware": "uefi"}}, {"firmware": "uefi"}, None),
        ({"image": "debian", "virtual_hardware": {"firmware": "bios", "seed": True}}, None, None),
    ):
        made = created(ctx, body)

        request = stored(ctx, made).request
        assert (request.get("virtual_hardware"), request.get("cdroms"), made.warnings) == (hardware, cdroms, ())
        assert [cdrom.name if cdrom else "" for cdrom in images.in_drives(ctx.database, made.uuid)] == (cdroms or [])


def test_invalid_request_names_its_field_and_changes_nothing(ctx):
    for body, problem in (
        ({"image": "installer"}, "image: installer is an ISO, not a disk"),
        (BOX | {"cdroms": ["debian"]}, r"cdroms\[0\]: debian is a disk image"),
        (BOX | {"cdroms": ["", "instaler"]}, r"cdroms\[1\]: there is no ISO.*did you mean"),
        ({"cdroms": ["installer"]}, "disk_gb: is required"),
        ({"cdroms": ["modern"], "disk_gb": 7}, "disk_gb: must be at least 8"),
        (BOX | {"user_data": "#cloud-config\n"}, "user_data: cannot reach"),
        (BOX | {"arch": "arm64"}, "arch: the ISO installer is for amd64"),
        (BOX | {"cdroms": ["arm"], "virtual_hardware": {"firmware": "bios"}}, "arm64 has no BIOS"),
        (BOX | {"virtual_hardware": {"drives": False}}, "drives: must be true"),
    ):
        with pytest.raises(InvalidRequest, match=problem):
            create(ctx, body)

    assert rows(ctx.database, "SELECT uuid FROM instances") == []


def test_node_needs_the_firmware_the_architecture_and_room(ctx):
    add_iso(ctx.database, "huge", size_bytes=2**55)
    assert "sufficient_free_disk" in refused(create(ctx, BOX, cdroms=["installer", "huge"])).counts
    assert "arch" in refused(create(ctx, BOX, cdroms=["arm"])).counts

    offer(ctx, "a", "lan", features=without(Feature.UEFI))
    assert "features" in refused(create(ctx, BOX, cdroms=["modern"])).counts
    created(ctx, BOX)


def test_redirected_create_keeps_its_needs(ctx):
    made = created(ctx, BOX, cdroms=["modern"])
    host(ctx, "bios", features=without(Feature.UEFI))
    host(ctx, "uefi")

    assert redirected(ctx.database, ctx, made) == "uefi"


def test_batch_and_group_hold_the_cdrom_for_each_instance(ctx):
    bodies = (BOX, BOX | {"cdroms": ["modern"]}, {"image": "debian"}, {"image": "installer"})
    creates = [
        WaitingCreate(NAMESPACE, InstanceRequest.model_validate(SMALL | body), None, by=FLEET) for body in bodies
    ]

    *made, alone = create_batch(ctx, creates)
    create_group(ctx, NAMESPACE, GroupRequest.model_validate({"instance": SMALL | BOX, "count": 2}), by=FLEET)

    assert [type(one) for one in made] == [Created] * 3
    assert stored(ctx, made[0]).request["virtual_hardware"] == INSTALLER
    with pytest.raises(InvalidRequest, match="is an ISO"):
        alone()
    assert len(rows(ctx.database, "SELECT 1 FROM instance_discs")) == 4


def test_waiting_create_holds_its_cdrom(ctx, monkeypatch):
    monkeypatch.setattr("fleet.services.operations.creation.wait_queue.SLICE_SECONDS", 600)
    node(ctx.database, ctx, "full", {"rack": "1"}, max_instances=1)
    in_rack = {"placement": {"labels": {"rack": "1"}}}
    created(ctx, in_rack)
    made = created(ctx, BOX | in_rack, wait_for_capacity_seconds=600)
    assert made.state == "pending"
    with pytest.raises(Conflict):
        images.remove(ctx.database, "installer", by=FLEET)

    node(ctx.database, ctx, "b", {"rack": "1"})
    ctx.views.refresh()
    WaitQueue(ctx).advance()

    assert (stored(ctx, made).node, stored(ctx, made).cdroms) == ("b", ["installer"])


def test_removal_during_the_placement_wins(ctx):
    with pytest.raises(NoSuch, match="image"):
        create(overtaken(ctx, lambda: images.remove(ctx.database, "installer", by=FLEET)), BOX)

    assert rows(ctx.database, "SELECT uuid FROM instances") == rows(ctx.database, "SELECT 1 FROM charges") == []


def update(ctx, made, **hardware):
    return update_instance(
        ctx, made.uuid, None, InstanceUpdate.model_validate({"virtual_hardware": hardware}), by=FLEET
    )


def test_tablet_can_be_added_and_taken_away(ctx):
    made = created(ctx, image="debian")

    updated = update(ctx, made, tablet=True)
    assert updated.changed == ["virtual_hardware.tablet"]
    assert "next stopped and started" in updated.warnings[0]
    assert update(ctx, made, drives=True).instance.request["virtual_hardware"] == {"tablet": True, "drives": True}

    assert "virtual_hardware" not in update(ctx, made, tablet=False, drives=False).instance.request


def test_drives_stay_with_a_cdrom_or_a_blank_disk(ctx):
    blank = created(ctx, BOX, cdroms=[""])
    with pytest.raises(InvalidRequest, match="without an image keeps its drives"):
        update(ctx, blank, drives=False)
    with pytest.raises(InvalidRequest, match="eject its CD-ROMs first"):
        update(ctx, created(ctx, image="debian", cdroms=["installer"]), drives=False)

    update(ctx, blank, tablet=False)

    assert instances.get(ctx.database, blank.uuid).request["virtual_hardware"] == {"seed": False, "drives": True}
