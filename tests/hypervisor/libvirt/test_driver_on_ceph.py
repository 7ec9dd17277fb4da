"""Each operation on real QEMU and real Ceph. The root disk is a clone, and results are read from the RBD images."""

import secrets
import shutil
from contextlib import ExitStack, suppress
from dataclasses import asdict, replace
from functools import partial
from queue import Queue

import pytest

from fleet.hypervisor.contract import DiskMoveSpec, DiskSource, MigrationSpec
from fleet.hypervisor.libvirt.boot import saved_variables
from fleet.hypervisor.libvirt.boot.firmware import read_variables
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.guest import arrival
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.base.units import GIB, MIB
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.image import Firmware
from fleet.model.instances.sizes import Size
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.progress import never, no_progress
from fleet.model.storage.pool_setting import RbdLocation
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.operations.deletion.delete import delete_instance
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from fleet.storage.formats.uefi.variable_store import has_keys
from fleet.storage.home import VARIABLES
from fleet.storage.markers import Markers
from fleet.storage.rbd.forks import RbdClone
from tests.hypervisor import libvirt_rig
from tests.hypervisor.libvirt_driver import move_root, open_driver, put_both_firmwares, put_firmware, watching_variables
from tests.hypervisor.snapshot_files import IMAGE_CONTENT, put_disk_image, stored, take_snapshot, write_as_guest
from tests.servers import wait_until
from tests.support.rigs.operation_steps import begin, carry_on, clean, forked, power, running, watch

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800), pytest.mark.usefixtures("ceph_commands")]

ceph_hosts = libvirt_rig.ceph_hosts
ceph_uris = libvirt_rig.ceph_uris
rig = libvirt_rig.rig

POOL = RbdLocation("vms", "ceph")
SHARED = frozenset({"vms"})
UUID = "8d1c7b1e-0000-4000-8000-000000000061"
TWIN = "8d1c7b1e-0000-4000-8000-000000000062"
DATA = Disk("data", 1, "vms")
GUEST = DomainSpec(uuid=UUID, name="db", cpus=1, memory_mb=64, disk_gb=1, pool="vms")
WRITE = "write -P 7 1M 64k"
WRITTEN = IMAGE_CONTENT[:MIB] + b"\7" * 65536 + IMAGE_CONTENT[MIB + 65536 :]


@pytest.fixture
def access(ceph):
    return {**ceph.node_settings(), "CEPH_FLEET_ID": secrets.token_hex(4)}


@pytest.fixture
def drivers(ceph_uris, tmp_path, access):
    return [
        open_driver(uri, tmp_path / name, migration_uri=uri, ceph=access, vms=POOL) for name, uri in ceph_uris.items()
    ]


def volumes_of(driver, uuid=UUID):
    return driver.pools["vms"].volumes(uuid)


def root_of(ceph, driver, uuid=UUID):
    [volume] = volumes_of(driver, uuid).find(ROOT)
    return ceph.read(volume.location, 0, len(IMAGE_CONTENT))


def domain_of(driver):
    return import_libvirt()[0].open(driver.uri).lookupByUUIDString(UUID)


def names_in(ceph, access):
    """Return the fleet's RBD images, without its bases."""
    names = ceph.run("rbd", "ls", "vms").split()
    return [name for name in names if access["CEPH_FLEET_ID"] in name and name.count("-") > 4]


def mark_variables(folder, mark):
    with (folder / VARIABLES).open("r+b") as file:
        file.seek(-4096, 2)  # the firmware uses this area only when its store is full
        file.write(mark)


def test_guest_on_sata_is_forked_restored_and_migrated(drivers, ceph):
    here, there = drivers
    spec = replace(GUEST, boot=put_disk_image(here), request={"virtual_hardware": {"disk_bus": "sata"}})
    here.create(spec)
    snapshot = take_snapshot(here, UUID)
    write_as_guest(here, UUID, WRITE)
    here.copy_disk(UUID, replace(spec, uuid=TWIN), no_progress, never)
    assert root_of(ceph, here, TWIN) == WRITTEN

    here.stop(UUID, force=True)
    restored = replace(spec, own_disk=True)
    here.install_disk(restored, snapshot, no_progress, never, replaces=True)
    assert root_of(ceph, here) == IMAGE_CONTENT
    here.start(UUID)
    there.receive(restored, shared_pools=SHARED)
    here.migrate(MigrationSpec(UUID, there.abilities().landing, shared_pools=SHARED))
    there.release_hold(UUID)

    write_as_guest(there, UUID, WRITE)
    assert (root_of(ceph, there), there.guest(UUID).sata_disks) == (WRITTEN, (ROOT,))


def test_nothing_opens_or_deletes_a_disk_that_another_host_has_open(drivers, ceph, tmp_path):
    here, there = drivers
    spec = replace(GUEST, boot=put_disk_image(here))
    taken_over = replace(spec, reuses_disk=True)
    here.create(spec)

    def assert_waits(action):
        with pytest.raises(HypervisorError) as refusal:
            action()
        assert refusal.value.fault is Fault.DISK_LOCKED, refusal.value

    assert_waits(lambda: there.create(taken_over))
    assert there.domains() == []
    write_empty_qcow2(tmp_path / "blank", GIB, None)
    snapshot = DiskSource({ROOT: stored((tmp_path / "blank").read_bytes())})
    here.save(UUID, no_progress, never)
    there.create(taken_over)  # it has no file of the image
    write_as_guest(there, UUID, WRITE)

    assert_waits(lambda: here.start(UUID))
    here.stop(UUID, force=True)
    cold = MigrationSpec(UUID, there.abilities().landing, running=False, shared_pools=SHARED)
    assert_waits(lambda: here.start(UUID))
    assert_waits(lambda: here.migrate(cold))
    assert_waits(lambda: here.grow_disk(UUID, ROOT, 2))
    assert_waits(lambda: take_snapshot(here, UUID))
    assert_waits(lambda: here.copy_disk(UUID, replace(spec, uuid=TWIN), no_progress, never))
    assert_waits(lambda: here.move_disk(DiskMoveSpec(uuid=UUID, disk=Disk(ROOT, 1))))
    assert_waits(lambda: here.install_disk(replace(spec, own_disk=True), snapshot, no_progress, never, replaces=True))
    assert_waits(lambda: here.delete(UUID, pools=spec.pools))

    assert there.add_disk(UUID, DATA)
    here.create(replace(GUEST, pool="default"))
    assert_waits(lambda: here.add_disk(UUID, DATA))
    assert_waits(lambda: here.delete_disk(UUID, DATA))
    assert root_of(ceph, there) == WRITTEN


def test_clone_moves_out_thin_and_whole(drivers, ceph, access):
    here, there = drivers
    spec = replace(GUEST, boot=put_disk_image(here))
    here.create(spec)
    write_as_guest(here, UUID, WRITE)

    move_root(here, UUID, "default")

    assert names_in(ceph, access) == []
    assert here.guest(UUID).traits.own_disk
    here.delete(UUID, keep_disks=True)
    here.create(replace(spec, pool="default", reuses_disk=True))  # the ledger has not heard of its own disk
    [file] = (here.folder / UUID).glob("disk.*")
    assert file.stat().st_size < 16 * MIB
    ceph.run("qemu-img", "dd", "-U", "-f", "qcow2", f"if={file}", f"of={there.images.folder}/raw", "bs=1M", "count=4")
    assert (there.images.folder / "raw").read_bytes() == WRITTEN


def is_running(driver):
    return domain_of(driver).state()[0] == import_libvirt()[0].VIR_DOMAIN_RUNNING


def snapshots_of_root(ceph, driver):
    [root] = volumes_of(driver).find(ROOT)
    return ceph.run("rbd", "snap", "ls", "--all", root.location).strip()


def test_fork_takes_images_and_files_in_one_pause_and_outlives_its_source(drivers, ceph, monkeypatch):
    def record(owner, method):
        original = getattr(owner, method)

        def recorded(*arguments):
            result = original(*arguments)
            steps.append(method)
            if method == "resume":
                write_as_guest(here, UUID, "write -P 9 0 2M")
            return result

        monkeypatch.setattr(owner, method, recorded)

    here, _ = drivers
    spec = replace(GUEST, boot=put_disk_image(here), data_disks=(DATA, Disk("file", 1)))
    twin = replace(spec, uuid=TWIN)
    here.create(spec)
    write_as_guest(here, UUID, WRITE)
    steps = []
    for method in ("suspend", "blockJobAbort", "resume"):
        record(import_libvirt()[0].virDomain, method)
    for method in ("capture", "fill"):
        record(RbdClone, method)

    here.copy_disk(UUID, twin, no_progress, never)

    assert steps == ["suspend", "blockJobAbort", "capture", "capture", "resume", "fill", "fill"]
    assert (is_running(here), snapshots_of_root(ceph, here)) == (True, "")
    here.delete(UUID, pools=spec.pools)
    here.create(twin)
    assert root_of(ceph, here, TWIN) == WRITTEN
    assert volumes_of(here, TWIN).occupied_bytes(*volumes_of(here, TWIN).find(ROOT)) < 16 * MIB


@pytest.mark.soak
def test_fork_is_cancelled_during_its_flatten(drivers, ceph, access):
    def is_deleted():
        with suppress(HypervisorError):  # Ceph counts the killed command as a client for 30 s
            here.delete(TWIN, pools=spec.pools)
        return not any(TWIN in name for name in names_in(ceph, access))

    here, _ = drivers
    spec = replace(GUEST, disk_gb=200)
    here.create(spec)
    write_as_guest(here, UUID, WRITE)
    reports = []

    with pytest.raises(HypervisorError, match="cancelled"):
        here.copy_disk(UUID, replace(spec, uuid=TWIN), reports.append, lambda: reports[-1].percent > 0)

    wait_until(is_deleted, seconds=120, what="the removal of the clone")
    assert (is_running(here), snapshots_of_root(ceph, here)) == (True, "")


@pytest.mark.soak
def test_source_of_a_fork_resumes_while_ceph_hangs(drivers, ceph, monkeypatch):
    def freeze_and_capture(clone, _seconds):
        outage.enter_context(ceph.frozen("osd"))
        capture(clone, 2)

    here, _ = drivers
    here.create(GUEST)
    write_as_guest(here, UUID, WRITE)
    capture = RbdClone.capture
    with ExitStack() as outage, monkeypatch.context() as patch:
        patch.setattr(RbdClone, "capture", freeze_and_capture)
        with pytest.raises(HypervisorError, match="not answer") as caught:
            here.copy_disk(UUID, replace(GUEST, uuid=TWIN), no_progress, never)
        assert (is_running(here), caught.value.transient) == (True, True)

    here.stop(UUID, force=True)
    here.copy_disk(UUID, replace(GUEST, uuid=TWIN), no_progress, never)
    assert root_of(ceph, here, TWIN) == root_of(ceph, here)
    assert (volumes_of(here, TWIN).copy_tags(), snapshots_of_root(ceph, here)) == ([], "")


def test_rate_limit_covers_the_images(drivers):
    here, _ = drivers
    here.create(replace(GUEST, request={"disk_iops": 20}))
    here.add_disk(UUID, DATA)

    assert [domain_of(here).blockIoTune(target)["total_iops_sec"] for target in ("vda", "vdc")] == [20, 20]


def test_migrated_guest_runs_only_on_the_word_of_its_source(drivers):
    def send(source, destination):
        destination.receive(GUEST, shared_pools=SHARED)
        source.migrate(MigrationSpec(UUID, destination.abilities().landing, shared_pools=SHARED))
        destination.resume(UUID)
        assert destination.is_held(UUID)
        return domain_of(destination).ID()

    here, there = drivers
    here.create(GUEST)

    process = send(here, there)
    there.release_hold(UUID)
    assert (there.domains()[0].state, domain_of(there).ID()) == ("running", process)
    domain_of(there).suspend()
    assert not there.is_held(UUID)
    there.resume(UUID)

    process = send(there, here)
    with pytest.raises(HypervisorError, match="still paused from its last migration"):
        send(here, there)
    here.start(UUID)
    assert here.domains()[0].state == "running"
    assert domain_of(here).ID() != process


def test_receipt_releases_only_its_own_copy(drivers, monkeypatch):
    def send(source, destination):
        """Return the write of the receipt, which is held back."""
        destination.receive(GUEST, shared_pools=SHARED)
        source.migrate(MigrationSpec(UUID, destination.abilities().landing, shared_pools=SHARED))
        return writes.get(timeout=60)

    def overtaken_read(markers, key):
        found = has_receipt(markers, key)
        there.release_hold(UUID)
        send(there, here)
        here.release_hold(UUID)
        writes.put(send(here, there))
        return found

    writes = Queue()
    write_receipt = arrival.write_receipt
    has_receipt = Markers.has_receipt
    monkeypatch.setattr(arrival, "write_receipt", lambda *given: writes.put(partial(write_receipt, *given)))
    here, there = drivers
    here.create(GUEST)
    write_first = send(here, there)
    write_first()

    with monkeypatch.context() as patch:
        patch.setattr(Markers, "has_receipt", overtaken_read)
        there.release_on_receipt(UUID)
    write_first()
    there.release_on_receipt(UUID)
    assert there.is_held(UUID)

    write_last = writes.get_nowait()
    write_last()
    there.release_on_receipt(UUID)
    assert there.domains()[0].state == "running"


@pytest.mark.soak
def test_stopped_guest_takes_its_disks_through_every_operation(drivers, ceph, access):
    here, there = drivers
    put_firmware(ceph.packages, here.folder.parent)
    put_firmware(ceph.packages, there.folder.parent)
    spec = replace(GUEST, boot=replace(put_disk_image(here), firmware=Firmware.UEFI))
    here.create(replace(spec, pool="default"))
    write_as_guest(here, UUID, WRITE)
    here.stop(UUID, force=True)
    mark_variables(here.folder / UUID, b"of this guest")

    move_root(here, UUID, "vms")
    [root] = volumes_of(here).find(ROOT)
    assert volumes_of(here).occupied_bytes(root) < 16 * MIB
    assert b"of this guest" in volumes_of(there).saved_variables()

    here.add_disk(UUID, DATA)
    here.grow_disk(UUID, "data", 3)
    here.resize(UUID, Size(1, 64, 2))
    assert here.sizes(UUID).current.disk_gb == 2
    assert [volumes_of(here).size_bytes(*volumes_of(here).find(name)) for name in (ROOT, "data")] == [2 * GIB, 3 * GIB]
    spec = replace(spec, disk_gb=2, data_disks=(replace(DATA, size_gb=3),))
    twin = replace(spec, uuid=TWIN)
    here.copy_disk(UUID, twin, no_progress, never)
    here.create(twin)
    assert root_of(ceph, here, TWIN) == WRITTEN
    here.delete(TWIN, pools=twin.pools)

    snapshot = take_snapshot(here, UUID, (ROOT, "data"))
    restored = replace(spec, own_disk=True, own_firmware=Firmware.UEFI)
    there.install_disk(replace(restored, uuid=TWIN), snapshot, no_progress, never)
    there.create(replace(restored, uuid=TWIN))
    assert root_of(ceph, there, TWIN) == WRITTEN
    assert b"of this guest" in read_variables(volumes_of(there, TWIN).folder)
    there.delete(TWIN, pools=twin.pools)

    mark_variables(volumes_of(here).folder, b"written later")
    volumes_of(here).save_variables(read_variables(volumes_of(here).folder))
    ceph.run("qemu-io", "-f", "raw", "-c", "write -P 9 0 2M", ceph.qemu_name(root.location))
    here.install_disk(restored, snapshot, no_progress, never, replaces=True)
    assert root_of(ceph, here) == WRITTEN
    shutil.rmtree(volumes_of(here).folder)

    here.delete_disk(UUID, DATA)
    move_root(here, UUID, "default", size_gb=2)
    assert b"of this guest" in read_variables(here.folder / UUID)
    assert names_in(ceph, access) == []
    here.start(UUID)


def test_growth_never_cuts_a_disk_that_another_program_has_grown(drivers, ceph):
    here, _ = drivers
    here.create(GUEST)
    [root] = volumes_of(here).find(ROOT)
    ceph.run("rbd", "resize", "--size", "3G", root.location)

    here.grow_disk(UUID, ROOT, 2)

    assert volumes_of(here).size_bytes(root) == domain_of(here).blockInfo("vda")[0] == 3 * GIB


@pytest.mark.soak
def test_start_wake_and_migration_use_the_access_of_their_node(drivers, ceph, access, tmp_path):
    def with_config(driver, name):
        changed = {**access, "CEPH_CONFIG_FILE": str(shutil.copy(ceph.config_file, tmp_path / name))}
        return open_driver(driver.uri, driver.folder.parent, migration_uri=driver.uri, ceph=changed, vms=POOL)

    here, there = drivers
    here.create(replace(GUEST, starts=False))
    domain = domain_of(here)
    domain.connect().defineXML(domain.XMLDesc(0).replace("username='fleet'", "username='removed'"))
    here.start(UUID)
    assert "username='fleet'" in domain.XMLDesc(0)

    here.save(UUID, no_progress, never)
    with_config(here, "woken.conf").start(UUID)
    assert "woken.conf" in domain.XMLDesc(0)

    there = with_config(there, "arrived.conf")
    with pytest.raises(HypervisorError, match="copies only files"):
        here.migrate(MigrationSpec(UUID, there.abilities().landing))
    there.receive(GUEST, shared_pools=SHARED)
    here.migrate(MigrationSpec(UUID, there.abilities().landing, shared_pools=SHARED))
    assert "arrived.conf" in domain_of(there).XMLDesc(0)


def test_uefi_variables_of_a_running_guest_reach_the_pool_without_a_control_plane(drivers, ceph, access):
    def is_saved(content):
        with suppress(FileNotFoundError):  # a newer copy has just replaced the listed one
            return content in (volumes_of(there).saved_variables() or b"")

    here, there = drivers
    for driver in drivers:
        put_firmware(ceph.packages, driver.folder.parent)
    spec = replace(GUEST, memory_mb=96, boot=replace(put_disk_image(here), firmware=Firmware.UEFI))
    with watching_variables(here):
        here.create(spec)
        wait_until(lambda: is_saved("BootOrder".encode("utf-16-le")), seconds=240, what="the firmware's own write")
        mark_variables(volumes_of(here).folder, b"before the outage")
        wait_until(lambda: is_saved(b"before the outage"), seconds=50, what="a later write")
    domain_of(here).destroy()
    mark_variables(volumes_of(here).folder, b"of an outdated domain")
    assert not here._variables.copy_if_running(UUID)

    there.receive(spec, shared_pools=SHARED)
    there.create(replace(spec, reuses_disk=True, starts=False))

    assert b"before the outage" in read_variables(volumes_of(there).folder)
    there.delete(UUID, pools=spec.pools)
    assert names_in(ceph, access) == []


def test_reset_for_secure_boot_is_in_the_pool_before_the_boot_and_happens_once(drivers, ceph):
    here, there = drivers
    for driver in drivers:
        put_both_firmwares(ceph.packages, driver.folder.parent)
    plain = replace(GUEST, memory_mb=128, boot=replace(put_disk_image(here), firmware=Firmware.UEFI))
    secure = replace(plain, request={"virtual_hardware": {"firmware": "secure"}, "variables_reset": "first"})
    here.create(replace(plain, starts=False))

    assert here.put_virtual_hardware(secure)
    assert has_keys(volumes_of(there).saved_variables())

    mark_variables(volumes_of(here).folder, b"after the reset")
    saved_variables.save(volumes_of(here))
    there.receive(secure, shared_pools=SHARED)
    there.create(replace(secure, reuses_disk=True))
    assert b"after the reset" in read_variables(volumes_of(there).folder)
    assert "secure='yes'" in domain_of(there).XMLDesc(0)


def test_uefi_variables_follow_migrations_a_fork_and_an_evacuation(rig, ceph, ceph_uris, access):
    def finish(operation):
        assert carry_on(rig, operation) is WorkResult.DONE, rig.operation(operation).error

    def folder_on(node):
        return volumes_of(rig.driver(node), uuid).folder

    for name in ceph_uris:
        put_firmware(ceph.packages, rig.folder / name)
    libvirt_rig.use_libvirt(rig, ceph_uris, shared=False, ceph=access, vms=POOL)
    pool = PoolSample(storage="ceph", total_gb=100, foreign_gb=0, identity="fsid/1/id", client_addresses=["127.0.0.1"])
    metrics = {"storage_pools": {"vms": asdict(pool)}}
    rig.publish(**metrics)
    images.add(rig.db, replace(put_disk_image(rig.driver("n1")), arch="amd64", firmware=Firmware.UEFI), by=FLEET)
    uuid = running(rig, "n1", image="d", memory_mb=96, pool="vms")
    shutil.rmtree(rig.driver("n1").images.folder)
    write_as_guest(rig.driver("n1"), uuid, WRITE)

    rig.publish(**metrics)
    finish(begin(rig, uuid, "n2"))
    clean(rig, uuid)
    assert rig.states("n2") == {"i": "running"}
    assert not folder_on("n1").exists()
    finish(power(rig, uuid, "stop", force=True))
    mark_variables(folder_on("n2"), b"before the migration")
    rig.publish(**metrics)
    finish(begin(rig, uuid, "n1"))
    clean(rig, uuid)
    assert b"before the migration" in read_variables(folder_on("n1"))

    rig.publish(**metrics)
    twin = forked(rig, uuid)
    finish(twin.operation_id)
    assert b"before the migration" in volumes_of(rig.driver("n2"), twin.uuid).saved_variables()
    assert root_of(ceph, rig.driver("n2"), twin.uuid) == WRITTEN
    finish(delete_instance(rig.context, twin.uuid, None, by=FLEET).operation_id)

    mark_variables(folder_on("n1"), b"before the outage")
    watch(rig, uuid)
    saved = volumes_of(rig.driver("n2"), uuid).saved_variables
    wait_until(lambda: b"before the outage" in (saved() or b""), seconds=120, what="the copy in the pool")
    rig.publish(**metrics)
    rig.elect()
    assert rig.run(rig.evacuate("n1")).state == "done"
    rig.revive("n1", **metrics)
    finish(power(rig, uuid, "start"))

    assert (rig.states("n1"), rig.states("n2")) == ({}, {"i": "running"})
    assert b"before the outage" in read_variables(folder_on("n2"))
    assert root_of(ceph, rig.driver("n2"), uuid) == WRITTEN
    finish(delete_instance(rig.context, uuid, None, by=FLEET).operation_id)
    assert names_in(ceph, access) == []
    assert not list(rig.folder.rglob(f"{uuid}*"))
