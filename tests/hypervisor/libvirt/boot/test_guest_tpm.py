"""Guests with a TPM on real QEMU and swtpm. Each test plants a secret, and asks a swtpm whether it is still there."""

import secrets
import stat
from dataclasses import asdict, replace

import pytest

from fleet.hypervisor.contract import Grace
from fleet.hypervisor.libvirt.boot.firmware import read_variables
from fleet.hypervisor.libvirt.boot.saved_variables import tpm_in_pool
from fleet.hypervisor.libvirt.boot.state_files import write_tpm_copy
from fleet.hypervisor.libvirt.boot.tpm_lockout import MAX_TRIES, with_cut_forgiven
from fleet.hypervisor.libvirt.boot.tpm_state import lockout_of
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.image import Firmware
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.model.storage.pool_setting import RbdLocation
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.conditions import of_guests
from fleet.services.disk_snapshots import reading
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.storage.firmware_state import FirmwareState
from fleet.storage.home import TPM_STATE, VARIABLES
from tests.hypervisor import libvirt_rig
from tests.hypervisor.libvirt_driver import marked_pool, move_root, put_firmware, put_tiny, watching_variables
from tests.hypervisor.libvirt_rig import NAMES, cached_image, use_libvirt
from tests.provision import SWTPM, required
from tests.servers import wait_until
from tests.support.guests.tpm_secret import (
    new_state,
    read_in_guest,
    secret_of,
    use_pin,
    with_pin,
    with_secret,
    write_in_guest,
)
from tests.support.rigs.disk_snapshots import store_of, taken
from tests.support.rigs.operation_steps import begin, carry_on, clean, forked, power, running, watch
from tests.support.services.probed import probed

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
ceph_hosts = libvirt_rig.ceph_hosts
ceph_uris = libvirt_rig.ceph_uris
rig = libvirt_rig.rig

SECRET = b"first secret"
LATER = b"later secret"


@pytest.fixture(scope="module", autouse=True)
def _swtpm():
    required(SWTPM)


class Guest:
    def __init__(self, rig, uuid):
        self.rig = rig
        self.uuid = uuid

    @classmethod
    def create(cls, rig, **fields):
        """It is stopped, and its TPM has `SECRET`."""
        images.add(rig.db, replace(cached_image(rig.folder), arch="amd64", firmware=Firmware.UEFI), by=FLEET)
        guest = cls(rig, running(rig, "n1", image="i", memory_mb=96, virtual_hardware={"tpm": True}, **fields))
        guest.stop()
        guest.plant(SECRET)
        return guest

    @property
    def instance(self):
        return self.rig.instance(self.uuid)

    @property
    def driver(self):
        return self.rig.driver(self.instance.node)

    @property
    def volumes(self):
        return self.driver.pools[self.instance.pool].volumes(self.uuid)

    def working_state(self, node=None):
        return self.rig.driver(node or self.instance.node).tpm_files.read(self.uuid)

    def secret(self):
        return secret_of(self.working_state())

    def has_device(self):
        return "<tpm " in import_libvirt()[0].open(self.driver.uri).lookupByUUIDString(self.uuid).XMLDesc(0)

    def plant(self, secret):
        self.driver.tpm_files.write(self.uuid, with_secret(self.working_state(), secret))

    def lose_state(self):
        self.driver.tpm_files.remove(self.uuid)
        (self.volumes.folder / TPM_STATE).unlink()

    def finish(self, operation):
        assert carry_on(self.rig, operation) is WorkResult.DONE, self.rig.operation(operation).error

    def start(self, **options):
        self.finish(
            change_power(self.rig.context, self.uuid, None, OperationKind.START, by=FLEET, **options).operation_id
        )

    def start_with_virsh_and_no_working_state(self):
        self.driver.tpm_files.remove(self.uuid)
        import_libvirt()[0].open(self.driver.uri).lookupByUUIDString(self.uuid).create()
        assert self.secret() is None

    def refused_start(self):
        operation = power(self.rig, self.uuid, "start")
        assert carry_on(self.rig, operation) is WorkResult.FAILED
        return self.rig.operation(operation).error

    def stop(self):
        self.finish(power(self.rig, self.uuid, "stop", force=True))

    def move(self, node):
        self.finish(begin(self.rig, self.uuid, node))
        clean(self.rig, self.uuid)

    def switch(self, *, tpm):
        update_instance(self.rig.context, self.uuid, None, InstanceUpdate(virtual_hardware={"tpm": tpm}), by=FLEET)

    def restore(self, snapshot):
        self.finish(restore_instance(self.rig.context, self.uuid, None, snapshot.uuid, by=FLEET).operation_id)

    def evacuate(self, **options):
        self.driver.stop(self.uuid, force=True)  # its host has died
        self.rig.elect()
        assert self.rig.run(self.rig.evacuate(self.instance.node, **options)).state == "done"


def conditions(rig):
    return set(probed(rig.db, of_guests.probe(rig.db)))


def on_folders(rig, uris, host_packages, storage=None, **pools):
    for name in NAMES:
        put_firmware(host_packages, rig.folder / name)
    use_libvirt(rig, uris, shared=storage is not None, **pools)
    rig.publish(storage=storage)


def test_secret_of_a_running_guest_is_copied_and_outlasts_a_migration_and_a_sleep(rig, uris, host_packages, tiny_image):
    """The folder is shared, on which two swtpm could not both lock a state."""
    on_folders(rig, uris, host_packages, "nfs")
    for name in NAMES:
        image = put_tiny(tiny_image, rig.folder / name)
    images.add(rig.db, replace(image, arch="amd64", firmware=Firmware.UEFI), by=FLEET)
    guest = Guest(rig, running(rig, "n1", image="tiny", memory_mb=192, virtual_hardware={"tpm": True}))
    wait_until(lambda: b"FLEET-UP" in guest.driver.console(guest.uuid, 0, 2**20).content, seconds=240, what="the boot")
    copy = guest.volumes.folder / TPM_STATE

    with watching_variables(guest.driver):
        write_in_guest(guest.driver, guest.uuid, SECRET)
        wait_until(lambda: SECRET in copy.read_bytes(), seconds=50, what="the copy")
    guest.move("n2")
    guest.driver.save(guest.uuid, lambda _report: None, lambda: False)
    guest.driver.start(guest.uuid)

    assert read_in_guest(guest.driver, guest.uuid) == SECRET
    assert stat.S_IMODE(copy.stat().st_mode) == 0o600
    assert guest.working_state("n1") is None


def test_no_boot_counts_a_power_cut_as_a_wrong_password(rig, uris, host_packages):
    """The firmware starts the TPM, which then stores that it runs, and what it holds against the last run."""
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)
    _, cut = use_pin(with_pin(guest.working_state()))

    def failed_tries():
        unstarted = {cut, with_cut_forgiven(cut)}
        wait_until(lambda: guest.working_state() not in unstarted, seconds=120, what="the TPM's start")
        return lockout_of(guest.working_state()).failed_tries

    assert lockout_of(cut).max_tries == MAX_TRIES
    guest.driver.tpm_files.write(guest.uuid, cut)
    snapshot = taken(rig, guest.uuid)
    guest.start()
    assert failed_tries() == 0

    domain = import_libvirt()[0].open(guest.driver.uri).lookupByUUIDString
    run = domain(guest.uuid).ID()
    guest.driver.reboot(guest.uuid, grace=Grace(0, lambda _cause: None))
    assert domain(guest.uuid).ID() not in {run, -1}

    guest.stop()
    guest.restore(snapshot)
    guest.start()
    assert failed_tries() == 0


def test_stopped_guest_takes_its_state_along_with_copied_disks_also_while_the_tpm_is_off(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)

    guest.move("n2")
    assert guest.secret() == SECRET
    assert secret_of((guest.volumes.folder / TPM_STATE).read_bytes()) == SECRET

    guest.switch(tpm=False)
    guest.start()
    assert not guest.has_device()
    refused = begin(rig, guest.uuid, "n1")
    assert carry_on(rig, refused) is WorkResult.FAILED
    assert "stop it first" in rig.operation(refused).error
    clean(rig, guest.uuid)

    guest.stop()
    guest.move("n1")
    guest.switch(tpm=True)
    guest.start()
    assert guest.has_device()
    assert guest.secret() == SECRET
    assert guest.working_state("n2") is None

    guest.finish(delete_instance(rig.context, guest.uuid, None, by=FLEET).operation_id)
    assert guest.working_state("n1") is None
    assert not list(rig.folder.rglob(TPM_STATE))


def test_evacuation_takes_the_copy_and_not_the_state_of_an_earlier_stay(rig, uris, host_packages):
    on_folders(rig, uris, host_packages, "nfs")
    guest = Guest.create(rig)
    rig.driver("n2").tpm_files.write(guest.uuid, guest.working_state())
    guest.plant(LATER)
    guest.start()
    watch(rig, guest.uuid)

    guest.evacuate()
    assert guest.secret() == LATER

    guest.stop()
    guest.plant(b"on the new node")
    watch(rig, guest.uuid)
    rig.revive("n1", storage="nfs")
    assert secret_of((guest.volumes.folder / TPM_STATE).read_bytes()) == b"on the new node"
    assert guest.working_state("n1") is None


def run_elsewhere(guest, secret):
    """n2 runs the guest and changes its TPM, but n1 keeps the domain and the ledger does not learn of it."""
    libvirt = import_libvirt()[0]
    source = libvirt.open(guest.driver.uri)
    xml = source.lookupByUUIDString(guest.uuid).XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE)
    destination = guest.rig.driver("n2")
    libvirt.open(destination.uri).defineXML(xml)
    destination.tpm_files.write(guest.uuid, with_secret(guest.working_state(), secret))
    destination.save_variables(guest.uuid)
    libvirt.open(destination.uri).lookupByUUIDString(guest.uuid).undefineFlags(libvirt.VIR_DOMAIN_UNDEFINE_KEEP_NVRAM)


@pytest.mark.parametrize("is_copied", [True, False])
def test_returning_source_neither_copies_nor_boots_its_older_state(rig, uris, host_packages, is_copied):
    on_folders(rig, uris, host_packages, "nfs")
    guest = Guest.create(rig)
    if is_copied:
        watch(rig, guest.uuid)
    run_elsewhere(guest, LATER)

    watch(rig, guest.uuid)
    assert secret_of(tpm_in_pool(guest.volumes)) == LATER

    guest.start()
    guest.stop()
    assert guest.secret() == LATER


def test_own_changes_outrank_the_shared_copy_after_a_failed_copy_and_a_return(rig, uris, host_packages, monkeypatch):
    def fail(*_arguments):
        raise HypervisorError(Fault.REFUSED, "the pool is full")

    on_folders(rig, uris, host_packages, "nfs")
    guest = Guest.create(rig)
    with monkeypatch.context() as patch:
        patch.setattr("fleet.hypervisor.libvirt.boot.guest_tpm.write_tpm_copy", fail)
        watch(rig, guest.uuid)
    guest.move("n2")
    assert guest.secret() == SECRET

    guest.plant(LATER)
    guest.move("n1")
    guest.start()
    assert guest.secret() == LATER


def test_guest_whose_state_went_with_its_node_starts_only_on_request(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)
    guest.start()

    guest.evacuate(rebuild=True)

    assert guest.instance.state == "stopped"
    assert "--new-tpm" in guest.instance.error
    assert rig.states("n2") == {"i": "shut_off"}
    assert "--new-tpm" in guest.refused_start()
    assert guest.working_state() is None
    assert conditions(rig) == {"tpm_missing:n2"}

    guest.start(new_tpm=True)
    assert guest.secret() is None
    assert not conditions(rig)


def test_move_of_a_stopped_guest_makes_no_tpm(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)
    guest.lose_state()

    guest.move("n2")

    assert "--new-tpm" in guest.refused_start()


def test_ledger_knows_of_a_later_tpm_before_the_guest_runs(rig, uris, host_packages, monkeypatch):
    on_folders(rig, uris, host_packages)
    images.add(rig.db, replace(cached_image(rig.folder), arch="amd64", firmware=Firmware.UEFI), by=FLEET)
    guest = Guest(rig, running(rig, "n1", image="i", memory_mb=96))
    guest.stop()
    guest.switch(tpm=True)
    start = guest.driver.start
    known = []

    def note_and_start(*arguments):
        known.append(("had_tpm" in guest.instance.guest, (guest.volumes.folder / TPM_STATE).exists()))
        start(*arguments)

    monkeypatch.setattr(guest.driver, "start", note_and_start)
    guest.start()

    assert known == [(True, True)]
    assert guest.has_device()


def test_tpm_of_an_operator_outlasts_a_start_and_can_become_fleets(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    images.add(rig.db, replace(cached_image(rig.folder), arch="amd64", firmware=Firmware.UEFI), by=FLEET)
    guest = Guest(rig, running(rig, "n1", image="i", memory_mb=96))
    guest.stop()
    connection = import_libvirt()[0].open(guest.driver.uri)
    device = "<tpm model='tpm-tis'><backend type='emulator' version='2.0' persistent_state='yes'/></tpm>"
    xml = connection.lookupByUUIDString(guest.uuid).XMLDesc(0)
    connection.defineXML(xml.replace("</devices>", f"{device}</devices>"))

    guest.start()
    assert guest.has_device()

    guest.stop()
    guest.plant(SECRET)
    guest.switch(tpm=True)
    guest.start()
    assert guest.secret() == SECRET


def test_damaged_state_is_never_replaced_by_a_new_tpm(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)
    watch(rig, guest.uuid)
    state = guest.working_state()

    guest.driver.tpm_files.write(guest.uuid, state[:1000])  # as after a power cut
    watch(rig, guest.uuid)
    guest.start(new_tpm=True)
    assert guest.secret() == SECRET

    # After swtpm's headers, libtpms has its format's version, a magic, and the oldest version that can read it.
    guest.stop()
    of_newer_libtpms = state[:16] + b"\x7f\xff" + state[18:22] + b"\x7f\xff" + state[24:]
    guest.driver.tpm_files.write(guest.uuid, of_newer_libtpms)
    assert "TPM" in guest.refused_start()
    assert guest.working_state() == of_newer_libtpms


@pytest.mark.parametrize("storage", [None, "nfs"])
def test_tpm_from_a_start_with_virsh_never_replaces_the_saved_state(rig, uris, host_packages, storage):
    on_folders(rig, uris, host_packages, storage)
    guest = Guest.create(rig)
    watch(rig, guest.uuid)

    guest.start_with_virsh_and_no_working_state()
    watch(rig, guest.uuid)
    guest.driver.save_variables(guest.uuid)
    assert secret_of(tpm_in_pool(guest.volumes)) == SECRET
    watch(rig, guest.uuid)
    assert conditions(rig) == {"tpm_not_copied:n1"}

    if storage:
        guest.move("n2")
    else:
        refused = begin(rig, guest.uuid, "n2")
        assert carry_on(rig, refused) is WorkResult.FAILED
        assert "started without fleet" in rig.operation(refused).error
        clean(rig, guest.uuid)

    guest.stop()
    watch(rig, guest.uuid)
    guest.start()
    assert guest.secret() == SECRET
    assert not conditions(rig)


def test_arriving_tpm_outranks_the_copy_of_another_from_an_earlier_stay(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)
    write_tpm_copy(rig.driver("n2").pools[guest.instance.pool].volumes(guest.uuid).folder, new_state())

    guest.move("n2")
    guest.start()

    assert guest.secret() == SECRET


def test_failing_copy_is_reported_until_it_works(rig, uris, host_packages, monkeypatch):
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)

    def fail(*_arguments):
        raise HypervisorError(Fault.REFUSED, "the pool is full")

    with monkeypatch.context() as patch:
        patch.setattr("fleet.hypervisor.libvirt.boot.guest_tpm.write_tpm_copy", fail)
        watch(rig, guest.uuid)
        watch(rig, guest.uuid)
    assert conditions(rig) == {"tpm_not_copied:n1"}

    watch(rig, guest.uuid)
    watch(rig, guest.uuid)
    assert not conditions(rig)


@pytest.mark.parametrize("storage", [None, "nfs"])
@pytest.mark.parametrize("is_copied", [True, False])
def test_delete_that_keeps_the_disks_removes_the_state_only_after_a_copy(
    rig, uris, host_packages, monkeypatch, is_copied, storage
):
    def time_out(*_arguments):
        raise TimeoutError

    on_folders(rig, uris, host_packages, storage)
    guest = Guest.create(rig)
    if not is_copied:
        monkeypatch.setattr(guest.driver._variables._limit, "run", time_out)

    guest.driver.delete(guest.uuid, keep_disks=True)

    assert (guest.working_state() is None) is is_copied
    assert secret_of(guest.working_state() or (guest.volumes.folder / TPM_STATE).read_bytes()) == SECRET


@pytest.mark.parametrize("is_failed_arrival", [False, True])
def test_delete_leaves_alone_a_copy_that_another_node_may_use(rig, uris, host_packages, is_failed_arrival):
    on_folders(rig, uris, host_packages, "nfs")
    guest = Guest.create(rig)
    copy = tpm_in_pool(guest.volumes)
    if is_failed_arrival:
        guest.driver.tpm_files.write_note(guest.uuid, b"")
    else:
        rig.driver("n2").mark_folders(guest.uuid, [guest.instance.pool])

    guest.driver.delete(guest.uuid, keep_disks=True)

    assert tpm_in_pool(guest.volumes) == copy
    assert guest.secret() == SECRET


def test_delete_of_a_guest_without_a_tpm_asks_for_no_state(rig, uris, host_packages, monkeypatch):
    on_folders(rig, uris, host_packages)
    images.add(rig.db, replace(cached_image(rig.folder), arch="amd64"), by=FLEET)
    guest = Guest(rig, running(rig, "n1", image="i", memory_mb=96))
    asked = []
    monkeypatch.setattr(guest.driver._tpm, "remove_rest", asked.append)

    guest.driver.delete(guest.uuid)

    assert asked == []


def write_mark(guest, mark):
    """The end of the firmware's spare area, which it needs only when the variable store is full."""
    with (guest.volumes.folder / VARIABLES).open("r+b") as file:
        file.seek(-4096, 2)
        file.write(mark)


def assert_copies_have_both_parts(rig, guest):
    """The same TPM with other variables would not unseal."""
    write_mark(guest, b"first mark")
    snapshot = taken(rig, guest.uuid)
    assert store_of(rig).manifest(snapshot.uuid).format == 4
    assert reading.restores_tpm(rig.db, snapshot.uuid)
    guest.plant(LATER)
    write_mark(guest, b"later mark")

    fork = forked(rig, guest.uuid)
    guest.finish(fork.operation_id)
    guest.restore(snapshot)
    created = Guest(rig, running(rig, "n2", snapshot=snapshot.uuid, name="copy", memory_mb=96))

    expected = {guest: (SECRET, b"first"), created: (SECRET, b"first"), Guest(rig, fork.uuid): (LATER, b"later")}
    for owner, (secret, mark) in expected.items():
        assert owner.secret() == secret
        assert mark + b" mark" in read_variables(owner.volumes.folder)
    for file in rig.folder.glob("n?/**/*"):
        if file.is_file() and file.stat().st_size < 2**20 and b" secret" in file.read_bytes():
            assert stat.S_IMODE(file.stat().st_mode) == 0o600, file


def test_snapshot_and_fork_take_the_state_with_the_variables(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    assert_copies_have_both_parts(rig, Guest.create(rig))


def test_snapshot_of_a_guest_without_its_state_brings_no_new_tpm(rig, uris, host_packages):
    on_folders(rig, uris, host_packages)
    guest = Guest.create(rig)
    guest.lose_state()

    created = Guest(rig, running(rig, "n2", snapshot=taken(rig, guest.uuid).uuid, name="copy", memory_mb=96))

    assert created.instance.state == "stopped"
    assert "--new-tpm" in created.refused_start()


def test_copy_follows_the_root_disk_to_another_pool(rig, uris, host_packages):
    on_folders(rig, uris, host_packages, fast=marked_pool(rig.folder / "fast"))
    guest = Guest.create(rig)
    guest.start()

    move_root(guest.driver, guest.uuid, "fast")

    [copy] = rig.folder.rglob(TPM_STATE)
    assert copy.parent == rig.folder / "fast" / guest.uuid
    assert secret_of(copy.read_bytes()) == SECRET


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("ceph_commands")
def test_pool_without_files_has_both_parts_in_one_copy(rig, ceph_uris, ceph):
    for name in NAMES:
        put_firmware(ceph.packages, rig.folder / name)
    access = {**ceph.node_settings(), "CEPH_FLEET_ID": secrets.token_hex(4)}
    use_libvirt(rig, ceph_uris, shared=False, ceph=access, vms=RbdLocation("vms", "ceph"))
    pool = PoolSample(storage="ceph", total_gb=100, foreign_gb=0, identity="fsid/1/id", client_addresses=["127.0.0.1"])
    rig.publish(storage_pools={"vms": asdict(pool)})
    guest = Guest.create(rig, pool="vms")
    assert_copies_have_both_parts(rig, guest)

    guest.switch(tpm=False)
    guest.start()
    guest.move("n2")
    guest.stop()
    watch(rig, guest.uuid)

    saved = FirmwareState.unpack(guest.volumes.saved_variables())
    assert secret_of(saved.tpm) == SECRET
    assert b"first mark" in saved.variables

    guest.switch(tpm=True)
    guest.move("n1")
    guest.plant(b"never copied")
    rig.driver("n2").pools["vms"].volumes(guest.uuid).save_variables(
        replace(saved, tpm=with_secret(saved.tpm, LATER)).packed()
    )
    watch(rig, guest.uuid)
    assert secret_of(tpm_in_pool(guest.volumes)) == LATER
    guest.start()
    assert guest.secret() == LATER

    guest.stop()
    (guest.volumes.folder / TPM_STATE).unlink()
    guest.start_with_virsh_and_no_working_state()
    guest.driver.save_variables(guest.uuid)
    assert secret_of(tpm_in_pool(guest.volumes)) == LATER
