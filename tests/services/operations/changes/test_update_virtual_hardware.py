"""Changed virtual hardware waits for the next boot, and each operation in between takes the right one of the two."""

from dataclasses import replace

import pytest

from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.domains.present_virtual_hardware import features_of_guest
from fleet.model.errors import Conflict
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.features import Feature
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.recreate import recreate
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.revival.revival import Order, revive_guests
from fleet.services.tasks import drain, evacuate
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.domains import put
from tests.support.rigs.operation_steps import forked
from tests.support.rigs.sites import OTHERS
from tests.support.services.update_setup import history

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
SATA = {"disk_bus": "sata"}


def update(site, uuid, **hardware):
    return update_instance(
        site.context, uuid, None, InstanceUpdate.model_validate({"virtual_hardware": hardware}), by=FLEET
    )


def power(site, uuid, *kinds):
    for kind in kinds:
        change_power(site.context, uuid, None, OperationKind(kind), by=FLEET)
        site.work()


def lack(site, feature, *names):
    for name in ("n1", *OTHERS):
        features = [offered for offered in Feature if offered is not feature or name not in names]
        worker = {"networks": ["lan"], "landing": {"uri": name}, "features": features}
        node_registry.report_worker(site.db, name, worker)
    site.context.views.refresh()


@pytest.mark.parametrize("kinds", [("stop", "start"), ("reboot",)])
def test_change_is_pending_until_the_guest_boots(site, kinds):
    (uuid,) = site.fill(1, virtual_hardware=SATA | {"clock": "Europe/Berlin"})
    assert site.instance(uuid).pending_hardware == {}

    update(site, uuid, disk_bus="virtio", clock="utc")
    assert site.instance(uuid).pending_hardware == {"disk_bus": "virtio", "clock": "utc"}

    power(site, uuid, *kinds)
    assert site.instance(uuid).pending_hardware == {}


@pytest.mark.parametrize(("present", "pending"), [("sata", "virtio"), ("virtio", "sata")])
def test_migration_needs_the_present_and_the_pending_devices(site, present, pending):
    (uuid,) = site.fill(1, virtual_hardware={"disk_bus": present})
    update(site, uuid, disk_bus=pending)
    lack(site, Feature.SATA, *OTHERS)

    refusal = migrate_instance(site.context, site.instance(uuid), None, by=FLEET)

    assert refusal.counts["features"] == {"no_device": 3}
    assert "disk bus" in drain.preview(site.context, "n1").moves[0].why


def test_evacuation_needs_only_the_pending_devices(site):
    (uuid,) = site.fill(1, virtual_hardware=SATA)
    update(site, uuid, disk_bus="virtio")
    lack(site, Feature.SATA, *OTHERS)
    site.kill("n1")

    (move,) = evacuate.preview(site.context, "n1", rebuild=True, ask_worker=False).moves

    assert move.destination in OTHERS


def test_moving_or_sleeping_guest_keeps_its_devices(site):
    moving, sleeping = site.fill(2)
    migrate_instance(site.context, site.instance(moving), None, by=FLEET)
    execute(site.db, f"UPDATE instances SET state = 'stopped', sleeping = 1 WHERE uuid = '{sleeping}'")

    with pytest.raises(Conflict, match="is being moved"):
        update(site, moving, **SATA)
    with pytest.raises(Conflict, match=r"sleeps.*start it first"):
        update(site, sleeping, **SATA)


def test_fork_is_refused_on_a_node_that_has_lost_swtpm(site):
    (uuid,) = site.fill(1, virtual_hardware={"firmware": "uefi", "tpm": True})
    lack(site, Feature.TPM, "n1")

    with pytest.raises(Conflict, match="swtpm"):
        forked(site, uuid)


def test_fork_copy_and_recreated_guest_keep_a_choice_against_the_default_of_their_system(site):
    chosen = {"os": "windows", "clock": "utc", "disk_bus": "virtio", "seed": True, "firmware": "secure", "tpm": True}
    (uuid,) = site.fill(1, virtual_hardware=chosen)
    original = site.instance(uuid).virtual_hardware
    snapshot = taken(site, uuid, "installed")

    fork = forked(site, uuid)
    site.work()
    copy = site.create("copy", snapshot="installed")
    named = site.create("named", snapshot="installed", virtual_hardware={"os": "windows"})
    delete_instance(site.context, uuid, None, by=FLEET)
    site.work()
    again = recreate(site.context, snapshot, may_name_addresses=True, by=FLEET).created

    for made in (fork, copy, named, again):
        assert site.instance(made.uuid).virtual_hardware.stored() == original.stored()


@pytest.mark.parametrize(("booted", "tried"), [("sata", "virtio"), ("virtio", "sata")])
def test_restore_brings_back_the_bus_with_which_the_disk_had_booted(site, booted, tried):
    (uuid,) = site.fill(1, virtual_hardware={"disk_bus": booted, "serial": "1"})
    request = site.instance(uuid).request
    update(site, uuid, disk_bus=tried)
    taken(site, uuid, "before")
    power(site, uuid, "reboot", "stop")

    accepted = restore_instance(site.context, uuid, None, "before", by=FLEET)
    site.work()

    assert f"disk_bus={booted}" in accepted.warnings[-1]
    assert site.instance(uuid).request == request
    assert site.instance(uuid).pending_hardware == {}


def test_evacuation_from_a_snapshot_brings_back_its_bus_on_a_node_that_has_it(site, monkeypatch):
    (uuid,) = site.fill(1, virtual_hardware=SATA)
    taken(site, uuid, "before")
    update(site, uuid, disk_bus="virtio")
    power(site, uuid, "reboot")
    *lacking, able = OTHERS
    lack(site, Feature.SATA, *lacking)
    monkeypatch.setattr(evacuate, "worker_answers", lambda ctx, node: False)

    assert site.run(site.evacuate(restore=True)).state == "done"

    instance = site.instance(uuid)
    assert (instance.node, instance.virtual_hardware.disk_bus, instance.pending_hardware) == (able, "sata", {})


def changed_since_its_snapshot(site):
    (uuid,) = site.fill(1, virtual_hardware=SATA | {"firmware": "uefi"})
    taken(site, uuid, "before")
    update(site, uuid, disk_bus="virtio", firmware="bios")
    power(site, uuid, "reboot")
    return uuid


def assert_has_hardware_of_snapshot(site, uuid):
    instance = site.instance(uuid)
    (domain,) = site.driver(instance.node).domains()
    assert instance.virtual_hardware.stored() == domain.present_hardware == SATA | {"firmware": "uefi"}


def test_evacuation_takes_an_own_named_snapshot_with_another_firmware(site, monkeypatch):
    uuid = changed_since_its_snapshot(site)
    monkeypatch.setattr(evacuate, "worker_answers", lambda ctx, node: False)

    assert site.run(site.evacuate(restore=True, snapshots={uuid: "before"})).state == "done"

    assert_has_hardware_of_snapshot(site, uuid)


@pytest.mark.parametrize("snapshot", [None, "before"])
def test_revival_brings_back_the_hardware_of_its_snapshot(site, snapshot):
    uuid = changed_since_its_snapshot(site)
    site.driver("n1").delete(uuid)

    revive_guests(site.context, Order(uuids=[uuid], snapshot=snapshot, by=FLEET))
    site.work()

    assert_has_hardware_of_snapshot(site, uuid)


@pytest.mark.parametrize("dry_run", [True, False])
@pytest.mark.parametrize(("saved", "later", "node"), [("sata", "virtio", OTHERS[-1]), ("virtio", "sata", "n1")])
def test_revival_is_placed_with_the_hardware_of_its_snapshot(site, saved, later, node, dry_run):
    (uuid,) = site.fill(1, virtual_hardware={"disk_bus": saved})
    taken(site, uuid, "before")
    update(site, uuid, disk_bus=later)
    power(site, uuid, "reboot")
    site.driver("n1").delete(uuid)
    lack(site, Feature.SATA, "n1", *OTHERS[:-1])

    (revival,) = revive_guests(site.context, Order(dry_run=dry_run, by=FLEET))

    assert revival.state == ("planned" if dry_run else "restoring")
    assert revival.node == (None if dry_run and node != "n1" else node)
    assert f"disk_bus={saved}" in revival.warnings[0]


@pytest.mark.parametrize(("saved", "later"), [("sata", "virtio"), ("virtio", "sata")])
def test_evacuation_is_placed_with_the_hardware_of_its_snapshot(site, saved, later):
    (uuid,) = site.fill(1, virtual_hardware={"disk_bus": saved})
    taken(site, uuid, "before")
    update(site, uuid, disk_bus=later)
    power(site, uuid, "reboot")
    lack(site, Feature.SATA, *OTHERS)
    site.kill("n1")

    (move,) = evacuate.preview(site.context, "n1", restore=True, ask_worker=False).moves

    assert (move.destination in OTHERS) is (saved == "virtio")
    assert ("disk bus" in move.why) is (saved == "sata")


def test_evacuation_keeps_the_only_node_with_that_hardware_free(site, monkeypatch):
    *plain, sata = site.fill(3, virtual_hardware=SATA)
    for uuid in plain:
        update(site, uuid, disk_bus="virtio")
        power(site, uuid, "reboot")
    for uuid in (*plain, sata):
        taken(site, uuid)
    update(site, sata, disk_bus="virtio")
    power(site, sata, "reboot")
    able, *lacking = OTHERS
    for name in OTHERS:
        site.limit(name, 1)
    lack(site, Feature.SATA, *lacking)
    monkeypatch.setattr(evacuate, "worker_answers", lambda ctx, node: False)

    assert site.run(site.evacuate(restore=True)).state == "done"

    assert site.instance(sata).node == able


def test_evacuation_says_that_its_snapshot_has_no_secure_boot(site, monkeypatch):
    (uuid,) = site.fill(1, virtual_hardware={"firmware": "uefi"})
    taken(site, uuid, "before")
    secure = InstanceUpdate(virtual_hardware={"firmware": "secure"}, reset_variables=True)
    update_instance(site.context, uuid, None, secure, by=FLEET)
    power(site, uuid, "reboot")
    monkeypatch.setattr(evacuate, "worker_answers", lambda ctx, node: False)

    task = site.evacuate(restore=True)
    site.run(task)

    (event,) = history(site.db, uuid, "instance evacuated")
    assert "Secure Boot is off" in task.moves[0].details["data_lost"]
    assert "Secure Boot is off" in str(event)


def test_rebuilt_ledger_knows_the_present_and_the_pending_devices(site):
    site.fill(1, virtual_hardware=SATA)
    (domain,) = site.driver("n1").domains()
    uuid = site.context.new_uuid()
    request = {**domain.request, "virtual_hardware": {"nic_model": "vmxnet3"}}
    put(site, "n2", replace(domain, uuid=uuid, name="other", request=request))

    list(ledger_rebuild.rebuild(site.context, domain_audit.audit(site.context), "test", dry_run=False))

    assert site.instance(uuid).pending_hardware == {"disk_bus": "virtio", "nic_model": "vmxnet3"}
    assert Feature.SATA in features_of_guest(site.instance(uuid).guest)


def test_only_an_instance_with_a_tpm_can_get_a_new_one(site):
    uuid = site.create().uuid
    site.work()
    power(site, uuid, "stop")

    with pytest.raises(Conflict, match=r"has no TPM; .* --tpm"):
        change_power(site.context, uuid, None, OperationKind.START, new_tpm=True, by=FLEET)
