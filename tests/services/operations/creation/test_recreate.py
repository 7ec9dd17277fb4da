"""A deleted guest comes back as the same machine, and never twice."""

from dataclasses import replace

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.checks import retention
from fleet.ledger.networks import unknown_guests
from fleet.ledger.nodes import surveys
from fleet.ledger.plan import Plan
from fleet.ledger.records import images
from fleet.ledger.records.access import ceilings, namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import disk_snapshots, saved_guests
from fleet.ledger.records.snapshots.disk_snapshots import Adding
from fleet.model.access.actor import FLEET
from fleet.model.access.permissions import Permission
from fleet.model.errors import Conflict, Forbidden, InvalidRequest, NameTaken
from fleet.model.image import Firmware
from fleet.model.instances.identity import cloud_init_id, earlier_cloud_init_id
from fleet.model.instances.instance_group import GroupRequest
from fleet.model.instances.stored_request import without_fields
from fleet.model.instances.update import InstanceUpdate
from fleet.model.networks.interfaces import interfaces_of, version_1_macs
from fleet.model.request import InstanceRequest
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, DiskSnapshotState
from fleet.services.access.authentication import Caller
from fleet.services.disk_snapshots import guest_settings
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.fork import fork_request
from fleet.services.operations.creation.recreate import Recreated, prepared, recreate
from fleet.services.operations.snapshots.restore_choice import RestoreChoice
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import NAMESPACE, delete, execute, register
from tests.support.ledger.network_setup import (
    PROD,
    THREE,
    address_of,
    define,
    host,
    offer,
    remove,
    report,
    set_state,
    stored,
)
from tests.support.services.placement_setup import context, create, created, node, overtaken, process, refused
from tests.support.storage.iso_files import add_iso

MAC = "02:00:00:12:34:56"
NAMED = {"networks": ["dmz"], "fixed_addresses": {"dmz": {"addresses": ["198.51.100.5/24"], "mac": MAC}}}


@pytest.fixture
def ctx(db):
    ctx = context(db)
    namespaces.ensure(db, "shop")
    host(ctx, "a", "lan", "dmz")
    return ctx


def web(ctx, body=(), **fields):
    return created(ctx, dict(body), name="web", disk_gb=1, **fields)


def snapshot_of(ctx, made, *, has_settings=True):
    instance = stored(ctx, made)
    uuid = ctx.new_uuid()
    snapshot = DiskSnapshot(
        uuid=uuid,
        name=f"s-{uuid}",
        namespace=instance.namespace,
        instance_uuid=instance.uuid,
        instance_name=instance.name,
        operation_uuid=ctx.new_uuid(),
        **instance.size._asdict(),
        image="",
        image_id=None,
        firmware=Firmware.BIOS,
        scheduled=False,
        rotating=False,
        state=DiskSnapshotState.READY,
    )
    apply(ctx.database, [Plan(disk_snapshot=Adding(snapshot, guest_settings.of(instance) if has_settings else None))])
    return snapshot


def last_snapshot(ctx, made, **options):
    snapshot = snapshot_of(ctx, made, **options)
    remove(ctx, made)
    return snapshot


def back(ctx, snapshot, *, may_name_addresses=True, **options):
    result = recreate(ctx, snapshot, may_name_addresses=may_name_addresses, by=FLEET, **options)
    assert isinstance(result, Recreated), result
    return result


def interfaces(ctx, made):
    return interfaces_of(made.uuid, stored(ctx, made).request)


def test_everything_returns_twice_and_later_defaults_do_not_apply(ctx):
    define(ctx, **THREE)
    settings = {
        "networks": ["prod", "dmz"],
        "fixed_addresses": NAMED["fixed_addresses"],
        "tags": {"role": "db"},
        "metadata": {"owner": "ops"},
        "notes": "Ask Ann\nfirst",
        "placement": {"node": "a"},
        "placement_rules": [{"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}],
        "user_data": "#cloud-config\n",
        "snapshot_every_seconds": 3600,
        "disk_iops": 500,
        "snapshot_policy": "off",
    }
    first = web(ctx, settings)
    before = stored(ctx, first).request
    old_interfaces = interfaces(ctx, first)
    cluster_config.store(ctx.database, "DEFAULT_RESTART", "on-failure", by=FLEET)
    made = first
    for _ in range(2):
        result = back(ctx, last_snapshot(ctx, made))
        made = result.created
        request = stored(ctx, made).request

        assert result.not_restored == []
        assert without_fields(request, {"identity", "snapshot"}) == before
        assert interfaces(ctx, made) == old_interfaces
        assert cloud_init_id(made.uuid, request) == first.uuid != made.uuid
    assert fork_request(stored(ctx, made)).identity is None


def test_tenant_gets_its_automatic_address_but_no_named_one(ctx):
    define(ctx, **THREE)
    made = web(ctx, NAMED, networks=["prod", "dmz"])
    automatic, _ = interfaces(ctx, made)

    result = back(ctx, last_snapshot(ctx, made), may_name_addresses=False)

    first, second = interfaces(ctx, result.created)
    assert (first, second.addresses) == (automatic, ())
    assert second.mac != MAC
    assert result.not_restored == [f"198.51.100.5/24, {MAC} on network dmz: only the admin can name addresses"]


@pytest.mark.parametrize("is_race", [False, True])
def test_automatic_address_that_another_guest_has_is_replaced(db, ctx, is_race):
    define(ctx, **THREE)
    made = web(ctx, PROD)
    (old,) = interfaces(ctx, made)
    snapshot = last_snapshot(ctx, made)

    def take():
        created(process(db), PROD, "shop", fixed_addresses={"prod": {"addresses": list(old.addresses)}})

    if not is_race:
        take()
    result = back(overtaken(ctx, take) if is_race else ctx, snapshot)

    assert result.not_restored == ["the address 192.0.2.10/24 on network lan: another instance has it"]
    assert interfaces(ctx, result.created) == (replace(old, addresses=("192.0.2.11/24",)),)


def test_returned_address_is_not_handed_out_again(ctx):
    define(ctx, **THREE)
    result = back(ctx, last_snapshot(ctx, web(ctx, PROD)))
    others = [address_of(ctx, created(ctx, PROD)) for _ in range(2)]

    assert sorted([address_of(ctx, result.created), *others]) == ["192.0.2.10", "192.0.2.11", "192.0.2.12"]
    assert refused(create(ctx, PROD)).code == "range_full"


def test_guest_that_loses_its_named_address_renews_its_network_without_a_first_boot(ctx):
    made = web(ctx, NAMED)
    snapshot = last_snapshot(ctx, made)
    created(ctx, NAMED)

    result = back(ctx, snapshot)

    request = stored(ctx, result.created).request
    assert len(result.not_restored) == 2
    assert "fixed_addresses" not in request
    assert cloud_init_id(result.created.uuid, request) == result.created.uuid
    assert earlier_cloud_init_id(request) == made.uuid


def test_chosen_mac_address_that_the_admin_has_given_away_is_replaced(ctx):
    made = web(ctx)
    (old,) = interfaces(ctx, made)
    snapshot = last_snapshot(ctx, made)
    created(ctx, networks=["dmz"], fixed_addresses={"dmz": {"mac": old.mac}})

    result = back(ctx, snapshot)

    assert result.not_restored == [f"the MAC address {old.mac}: another instance has it"]
    assert interfaces(ctx, result.created)[0].mac != old.mac


@pytest.mark.parametrize("reason", ["no node has it", f"it is closed to namespace {NAMESPACE}"])
def test_other_interface_keeps_its_mac_address_when_a_network_is_left_out(ctx, reason):
    made = web(ctx, networks=["lan", "dmz"])
    _, second = interfaces(ctx, made)
    snapshot = last_snapshot(ctx, made)
    if reason == "no node has it":
        offer(ctx, "a", "dmz")
    else:
        define(ctx, namespaces=["shop"])

    result = back(ctx, snapshot)

    assert result.not_restored == [f"network lan: {reason}"]
    assert [(one.network, one.mac) for one in interfaces(ctx, result.created)] == [("dmz", second.mac)]


@pytest.mark.parametrize("may_name_addresses", [True, False])
def test_only_the_admin_gets_floating_addresses_and_unfiltered_interfaces_back(ctx, may_name_addresses):
    define(ctx, **THREE, filter=True)
    define(ctx, on="dmz", name="edge", subnet="198.51.100.0/24", range="198.51.100.10-198.51.100.12", filter=True)
    made = web(ctx, networks=["prod", "edge"])
    update = InstanceUpdate(floating_addresses={"prod": ["192.0.2.99"]}, filters={"edge": False})
    update_instance(ctx, made.uuid, None, update, permissions=[Permission.CHOOSE_ADDRESSES], by=FLEET)

    result = back(ctx, last_snapshot(ctx, made), may_name_addresses=may_name_addresses)

    prod, edge = interfaces(ctx, result.created)
    assert (prod.floating, edge.filtered) == ((("192.0.2.99",), False) if may_name_addresses else ((), True))
    assert (prod.basic_filter, edge.basic_filter) == (True, not may_name_addresses)
    assert len(result.not_restored) == (0 if may_name_addresses else 2)


def test_network_that_a_recreated_guest_joins_later_is_filtered(ctx):
    define(ctx, **THREE, filter=True)
    made = back(ctx, last_snapshot(ctx, web(ctx, networks=["dmz"]))).created
    set_state(ctx, made, "stopped")

    update_instance(ctx, made.uuid, NAMESPACE, InstanceUpdate(networks=["dmz", "prod"]), by=FLEET)

    assert interfaces(ctx, made)[1].filtered


def test_guest_of_0_1_0_keeps_its_mac_address_and_a_renamed_guest_its_host_name(ctx):
    made = web(ctx)
    set_state(ctx, made, "running")
    report(ctx, made, machine="pc-q35-7.2", host_name="first", macs=tuple(version_1_macs(made.uuid, 1)))
    snapshot = snapshot_of(ctx, made)
    delete(ctx.database, made.uuid)

    result = back(ctx, snapshot)

    assert [one.mac for one in interfaces(ctx, result.created)] == version_1_macs(made.uuid, 1)
    assert stored(ctx, result.created).request["identity"]["host_name"] == "first"


def test_todays_ceiling_applies(ctx):
    snapshot = last_snapshot(ctx, web(ctx, disk_iops=500))
    ceilings.change(ctx.database, NAMESPACE, {"disk_iops": 200}, by="admin")

    result = back(process(ctx.database), snapshot)

    assert result.not_restored == ["disk_iops 500: the namespace's ceiling is 200"]
    assert stored(ctx, result.created).request["disk_iops"] == 200


def test_snapshot_without_settings_says_so(ctx):
    result = back(ctx, last_snapshot(ctx, web(ctx, tags={"role": "db"}), has_settings=False))

    assert (result.name, stored(ctx, result.created).tags) == ("web", {})
    assert "saved no settings" in result.not_restored[0]


def test_guest_is_protected_as_it_was(db, ctx):
    made = web(ctx)
    execute(db, "UPDATE instances SET protected = 1")
    snapshot = snapshot_of(ctx, made)
    execute(db, "UPDATE instances SET protected = 0")
    remove(ctx, made)

    made = back(ctx, snapshot).created

    assert stored(ctx, made).protected


def test_taken_name_needs_another(ctx):
    snapshot = last_snapshot(ctx, web(ctx))
    web(ctx)

    with pytest.raises(NameTaken):
        back(ctx, snapshot)
    assert back(ctx, snapshot, name="web2").name == "web2"


@pytest.mark.parametrize("state", ["running", "stopped", "error", "lost", "deleting", "deleted"])
def test_refused_while_the_original_may_run(ctx, state):
    made = web(ctx)
    snapshot = snapshot_of(ctx, made)
    # Its operation stays open, like the delete on a node that has not returned.
    execute(ctx.database, "UPDATE instances SET state = :state", state=state)

    with pytest.raises(Conflict) as refusal:
        back(ctx, snapshot, name="other")
    assert refusal.value.extra == {"state": "original_exists", "instance_uuid": made.uuid}


def test_refused_while_a_node_reports_the_deleted_domain(ctx):
    made = web(ctx)
    snapshot = last_snapshot(ctx, made)
    execute(ctx.database, "UPDATE nodes SET domain_differences = :found", found=f'{{"{made.uuid}": "no_charge"}}')

    with pytest.raises(Conflict, match="still has the domain"):
        back(ctx, snapshot)


@pytest.mark.parametrize("doubt", [surveys.begin, unknown_guests.MARK_ALL.run])
def test_refused_until_all_nodes_have_answered_a_restored_ledger(db, ctx, doubt):
    snapshot = last_snapshot(ctx, web(ctx))
    db.unit(doubt)

    with pytest.raises(Conflict, match="rebuild-ledger"):
        back(ctx, snapshot)


def test_two_snapshots_without_a_common_name_or_address_make_no_twins(db, ctx):
    made = web(ctx, NAMED)
    older = snapshot_of(ctx, made)
    execute(db, "UPDATE instances SET name = 'renamed', request = JSON_REMOVE(request, '$.fixed_addresses')")
    newer = last_snapshot(ctx, made)

    with pytest.raises(Conflict, match="still exists"):
        back(overtaken(ctx, lambda: back(process(db), newer)), older)


def test_spoiled_snapshot_is_refused_before_an_instance_is_made(ctx):
    snapshot = last_snapshot(ctx, web(ctx))

    with pytest.raises(Conflict, match="is damaged"):
        back(ctx, replace(snapshot, spoiled=True))
    back(ctx, snapshot)


def test_original_in_error_is_not_advised_a_restore(db, ctx):
    snapshot = snapshot_of(ctx, web(ctx))
    execute(db, "UPDATE instances SET state = 'error'")

    with pytest.raises(Conflict, match="in state error; retry its operation, or delete it first"):
        back(ctx, snapshot)


def test_request_cannot_name_an_identity():
    with pytest.raises(ValueError, match="only fleet sets this field"):
        InstanceRequest.model_validate({"cpus": 1, "memory_mb": 1, "identity": {"uuid": "a", "cloud_init_id": "a"}})


@pytest.mark.parametrize("is_name_reused", [False, True])
def test_discs_return_unless_their_iso_was_removed(ctx, is_name_reused):
    db = ctx.database
    add_iso(db, "drivers", size_bytes=0)
    add_iso(db, "live", size_bytes=0)
    snapshot = last_snapshot(ctx, web(ctx, cdroms=["drivers", "live"]))
    images.remove(db, "drivers", by=FLEET)
    if is_name_reused:
        add_iso(db, "drivers", size_bytes=0)

    recreated = back(ctx, disk_snapshots.get(db, snapshot.uuid))

    assert [iso and iso.name for iso in images.in_drives(db, recreated.created.uuid)] == [None, "live"]
    assert [line.partition(":")[0] for line in recreated.not_restored] == ["the CD-ROM drivers in drive 1"]


def test_empty_drives_are_told_from_drives_that_were_not_saved(ctx):
    snapshot = last_snapshot(ctx, web(ctx, virtual_hardware={"drives": True}))
    assert prepared(ctx, snapshot, name=None, may_name_addresses=True, by=FLEET).not_restored == []

    saved = saved_guests.get(ctx.database, snapshot.uuid)
    older = replace(saved, request=without_fields(saved.request, {"cdroms"}))
    ctx.database.unit(lambda conn: saved_guests.restore(conn, snapshot.uuid, older))

    (line,) = back(ctx, snapshot).not_restored
    assert line.startswith("any CD-ROMs")


def test_guest_has_the_snapshots_of_all_its_predecessors_also_after_their_retention(ctx):
    db = ctx.database
    oldest = last_snapshot(ctx, web(ctx))
    middle = last_snapshot(ctx, back(ctx, oldest).created)
    guest = back(ctx, middle).created
    snapshot_of(ctx, created(ctx, name="other", disk_gb=1))
    execute(db, "UPDATE instances SET updated_at = 0 WHERE state = 'deleted'")
    expired = retention.OLD_INSTANCES.scalars(db, age_us=0, reported=None, batch=10)
    assert expired == [oldest.instance_uuid]
    db.unit(lambda conn: retention.DELETE_INSTANCES.run(conn, uuids=expired, age_us=0).all())
    client = client_for(ctx, lambda: Caller(namespace=NAMESPACE, key="test"))

    listed = client.get("/snapshots", params={"instance": guest.uuid}).json()["items"]

    assert {one["uuid"]: one["living_instance_uuid"] for one in listed} == {
        oldest.uuid: guest.uuid,
        middle.uuid: guest.uuid,
    }
    assert RestoreChoice.of(db, oldest, stored(ctx, guest), None).warnings() == ()


@pytest.mark.parametrize(("other_labels", "labels"), [({"kind": "simulated"}, {"kind": "real"}), ({}, {})])
def test_only_in_a_trial_a_guest_stays_on_its_kind_of_node(db, other_labels, labels):
    ctx = context(db)
    node(db, ctx, "a", {"kind": "real"})
    made = web(ctx)
    register(db, "b", backend="simulated", labels=other_labels)
    snapshot = replace(last_snapshot(ctx, made), operation_uuid=made.operation_id)

    recreation = prepared(ctx, snapshot, name=None, may_name_addresses=True, by=FLEET)

    assert recreation.new.instance.request.placement.labels == labels


def test_smbios_uuid_returns_with_its_machine_and_reaches_no_copy(ctx):
    uuid = "7d1f0c1e-0000-4000-8000-000000000001"
    hardware = {"smbios_uuid": uuid, "serial": "42"}
    first = web(ctx, {"virtual_hardware": hardware})
    forked = fork_request(stored(ctx, first))
    snapshot = last_snapshot(ctx, first)

    copy = stored(ctx, created(ctx, {"snapshot": snapshot.uuid}, name="copy", disk_gb=1))
    returned = stored(ctx, back(ctx, snapshot, may_name_addresses=False).created)

    assert (forked.virtual_hardware.serial, forked.virtual_hardware.smbios_uuid) == ("42", "")
    assert (copy.virtual_hardware.serial, copy.virtual_hardware.smbios_uuid) == ("42", "")
    assert returned.virtual_hardware.smbios_uuid == uuid
    with pytest.raises(Forbidden, match="SMBIOS UUID"):
        update_instance(
            ctx, copy.uuid, copy.namespace, InstanceUpdate.model_validate({"virtual_hardware": hardware}), by=FLEET
        )
    with pytest.raises(InvalidRequest, match="group cannot share"):
        GroupRequest(instance=InstanceRequest(cpus=1, memory_mb=64, virtual_hardware=hardware), count=2).member()
