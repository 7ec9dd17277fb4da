"""What `os` fills in, where a guest with chosen devices is placed, and which updates of them are refused."""

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.image import Firmware, ImageFormat
from fleet.model.instances.update import InstanceUpdate
from fleet.model.nodes.features import Feature
from fleet.placement.explain.ruled_out import ruled_out
from fleet.services.operations.changes.update import update_instance
from tests.support.ledger.network_setup import offer, stored
from tests.support.services.placement_setup import context, create, created, node, redirected, refused
from tests.support.storage.iso_files import add_iso

WINDOWS = {"os": "windows", "clock": "Europe/Berlin"}
EMULATED = {"disk_bus": "sata", "nic_model": "e1000e", "seed": False, "tablet": True}
DEBIAN = {"image": "debian"}
UEFI_CDROM = {"cdroms": ["modern"], "disk_gb": 20}
BIOS_CDROM = {"cdroms": ["installer"], "disk_gb": 20}


def host(ctx, name, **abilities):
    node(ctx.database, ctx, name, blobs_share_instances_disk=True)
    offer(ctx, name, "lan", **abilities)


@pytest.fixture
def ctx(db):
    ctx = context(db, scheduler_target_load="0")
    host(ctx, "a")
    add_iso(db)
    add_iso(db, "modern", firmware=Firmware.UEFI)
    add_iso(db, "debian", format=ImageFormat.QCOW2, min_disk_gb=2)
    add_iso(db, "arm", format=ImageFormat.QCOW2, min_disk_gb=2, arch="arm64", firmware=Firmware.UEFI)
    return ctx


def without(*features):
    return tuple(set(Feature) - set(features))


def update(ctx, made, **virtual_hardware):
    return update_instance(
        ctx, made.uuid, None, InstanceUpdate.model_validate({"virtual_hardware": virtual_hardware}), by=FLEET
    )


def test_system_fills_in_only_what_the_request_leaves_out(ctx):
    installed = WINDOWS | EMULATED | {"drives": True}
    for body, given, expected in (
        (DEBIAN, {"os": "linux"}, None),
        (DEBIAN, {"os": "other"}, {"os": "other"} | EMULATED),
        (DEBIAN, WINDOWS, WINDOWS | EMULATED),
        (
            DEBIAN,
            {"os": "windows", "clock": "UTC", "disk_bus": "virtio", "nic_model": "virtio", "seed": True},
            {"os": "windows", "tablet": True},
        ),
        (UEFI_CDROM, WINDOWS, installed | {"firmware": "secure", "tpm": True}),
        (UEFI_CDROM, WINDOWS | {"firmware": "uefi"}, installed | {"firmware": "uefi", "tpm": True}),
        (UEFI_CDROM, WINDOWS | {"tpm": False}, installed | {"firmware": "secure"}),
        (UEFI_CDROM, WINDOWS | {"firmware": "bios"}, installed | {"firmware": "bios"}),
        (BIOS_CDROM, WINDOWS, installed | {"firmware": "bios"}),
    ):
        made = created(ctx, body, virtual_hardware=given)
        assert stored(ctx, made).request.get("virtual_hardware") == expected


def test_impossible_hardware_is_refused(ctx):
    for body, given, message in (
        (DEBIAN, {"os": "windows"}, "clock: is required for Windows"),
        (DEBIAN, {"clock": "Europe/Berln"}, "not a known time zone.*Europe/Berlin"),
        (DEBIAN, {"clock": "localtime"}, "not a known time zone"),
        (DEBIAN, {"tpm": True}, "tpm: needs the firmware uefi or secure"),
        ({"image": "arm"}, {"disk_bus": "sata"}, "arm64 has no SATA"),
        (DEBIAN | {"user_data": "#cloud-config\n"}, {"os": "other"}, "user_data: cannot reach.*--seed"),
    ):
        with pytest.raises(InvalidRequest, match=message):
            create(ctx, body, virtual_hardware=given)


def test_refusal_says_what_the_nodes_lack(ctx):
    for lacking, words in (
        ([Feature.TPM], "1 without swtpm"),
        ([Feature.SECURE_BOOT, Feature.UEFI], "1 without the Secure Boot firmware"),
        ([Feature.SATA], "1 without its disk bus"),
        ([Feature.UEFI], "1 without a feature that it needs"),
    ):
        offer(ctx, "a", "lan", features=without(*lacking))
        refusal = refused(create(ctx, UEFI_CDROM, virtual_hardware=WINDOWS))
        assert words in ruled_out(refusal.counts)
        assert words in refusal.detail


def test_redirected_create_keeps_its_needs(ctx):
    made = created(ctx, DEBIAN, virtual_hardware={"nic_model": "vmxnet3"})
    host(ctx, "lacking", features=without(Feature.VMXNET3))
    host(ctx, "suitable")

    assert redirected(ctx.database, ctx, made) == "suitable"


def test_update_changes_only_the_named_values(ctx):
    made = created(ctx, DEBIAN, virtual_hardware={"serial": "<A & B>"})

    updated = update(ctx, made, os="windows", disk_bus="virtio", nic_model="vmxnet3")

    assert updated.changed == ["virtual_hardware.os", "virtual_hardware.nic_model"]
    assert updated.instance.request["virtual_hardware"] == {
        "os": "windows",
        "nic_model": "vmxnet3",
        "serial": "<A & B>",
    }


def test_update_refuses_what_the_guest_or_its_node_cannot_have(ctx):
    made = created(ctx, DEBIAN, virtual_hardware={"disk_bus": "sata"})
    offer(ctx, "a", "lan", features=without(Feature.TPM, Feature.SATA))

    with pytest.raises(InvalidRequest, match="not a known time zone"):
        update(ctx, made, clock="Mars/Olympus")
    with pytest.raises(InvalidRequest, match="boots with bios"):
        update(ctx, made, tpm=True)
    with pytest.raises(Conflict, match=r"node lacks a TPM \(swtpm"):
        update(ctx, made, tpm=True, firmware="uefi")
    assert stored(ctx, made).request["virtual_hardware"] == {"disk_bus": "sata"}

    update(ctx, made, clock="Asia/Tokyo")  # it asks nothing new of the node


def test_default_devices_are_not_stored(ctx):
    made = created(ctx, DEBIAN, virtual_hardware={"disk_bus": "sata", "clock": "Asia/Tokyo"})

    updated = update(ctx, made, disk_bus="virtio", clock="utc")

    assert "virtual_hardware" not in updated.instance.request
