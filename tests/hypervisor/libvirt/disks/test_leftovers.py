"""Listing and purging leftovers, from the services down to real files, domains and locks."""

import fcntl
import shutil
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest

from fleet.hypervisor.libvirt import adoption
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.model.access.actor import FLEET
from fleet.model.disks import ROOT
from fleet.model.errors import Conflict, NotFound
from fleet.model.operations.operation import WorkResult
from fleet.model.storage.leftovers import Leftover
from fleet.services.audit import domain_audit, domain_repairs
from fleet.services.leftovers import catalogue
from fleet.services.operations.deletion.delete import delete_instance
from fleet.storage.directory import entries as pool_entries
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import GUEST, UUID
from tests.hypervisor.libvirt_driver import marked_pool, open_driver
from tests.hypervisor.libvirt_rig import cached_image, use_libvirt
from tests.support.rigs.operation_steps import begin, carry_on
from tests.support.rigs.sites import Outage
from tests.support.services.operation_requests import cancel_operation

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
rig = libvirt_rig.rig
STOPPED = replace(GUEST, starts=False)


def guest_on_n1(rig: Outage, **fields) -> str:
    created = rig.create(memory_mb=64, placement={"node": "n1"}, **fields)
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    rig.driver("n1").stop(created.uuid, force=True)
    return created.uuid


def only_leftover(rig: Outage, node: str | None = None) -> Leftover:
    (leftover,) = catalogue.search(rig.context, node).leftovers
    return leftover


def assert_refused(rig: Outage, leftover: Leftover, reason: str) -> None:
    with pytest.raises(Conflict, match=reason):
        catalogue.purge(rig.context, leftover.id, by="ann")
    assert Path(leftover.path).exists()


def assert_purged(rig: Outage, leftover: Leftover) -> None:
    catalogue.purge(rig.context, leftover.id, by="ann")
    assert list(Path(leftover.path).parent.glob(f"{Path(leftover.path).name}*")) == []
    with pytest.raises(NotFound):
        catalogue.purge(rig.context, leftover.id, by="ann")


def test_shared_disk_goes_only_when_no_node_can_use_it(rig, uris):
    use_libvirt(rig, uris, shared=True)
    rig.publish(storage="nfs")
    rig.driver("n2").create(STOPPED)
    leftover = only_leftover(rig)
    assert (leftover.origin, leftover.nodes) == ("unknown_instance", ("n1", "n2"))
    assert_refused(rig, leftover, "on node n2 names it")

    rig.driver("n2").delete(UUID, keep_disks=True)
    rig.dead |= {"n1"}
    leftover = only_leftover(rig, "n1")
    assert_refused(rig, leftover, "n1 is silent")
    rig.dead -= {"n1"}

    disk = Path(leftover.path, "disk.raw")
    rescue = (
        import_libvirt()[0]
        .open(uris["n2"])
        .defineXML(f"""
        <domain type="qemu"><name>rescue</name><memory>65536</memory><os><type>hvm</type></os>
        <devices><disk type="file"><source file="{disk}"/><target dev="vda"/></disk></devices></domain>""")
    )
    assert_refused(rig, leftover, "on node n2, domain rescue uses disk.raw")
    rescue.undefine()

    with disk.open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_SH, 1, 100)
        assert_refused(rig, leftover, "has locked disk.raw")
        file.write(b"newer")
    assert_refused(rig, leftover, "has changed since")
    assert_purged(rig, only_leftover(rig))


@pytest.mark.parametrize("shared", [False, True])
def test_kept_disk_of_an_adopted_guest_goes_after_its_last_user(rig, uris, tmp_path, shared):
    use_libvirt(rig, uris, shared=shared)
    if shared:
        rig.driver("n2").folder.mkdir()
        rig.publish(storage="nfs")
    libvirt, _ = import_libvirt()
    disk = tmp_path / "mail.raw"
    disk.write_bytes(b"mail" * 1024)

    def define(name):
        return libvirt.open(uris["n2"]).defineXML(f"""
            <domain type="qemu"><name>{name}</name><memory>65536</memory><os><type>hvm</type></os>
            <devices><disk type="file"><source file="{disk}"/><target dev="vda"/></disk></devices></domain>""")

    mail = define("mail")
    rescue = define("rescue")
    adoption.mark(libvirt, mail, tmp_path, {"name": "mail", "namespace": "system"})
    rig.driver("n2").delete(mail.UUIDString(), keep_disks=True)
    leftover = only_leftover(rig)
    assert (leftover.origin, leftover.path, leftover.nodes) == ("adopted_disk", str(disk), ("n2",))
    assert_refused(rig, leftover, "rescue uses it too")
    rescue.undefine()

    original = disk.rename(tmp_path / "original")
    disk.write_bytes(b"a namesake")
    assert catalogue.search(rig.context).leftovers == []
    original.replace(disk)
    assert_purged(rig, leftover)
    assert list(rig.driver("n2").folder.glob("*.kept-*")) == []


@pytest.mark.parametrize("next_step", ["withdrawn", "purging"])
def test_purge_spares_the_disk_of_a_create_on_another_node(rig, uris, monkeypatch, next_step):
    use_libvirt(rig, uris, shared=True)
    rig.publish(storage="nfs")
    folder = rig.driver("n2").folder / UUID
    folder.mkdir(parents=True)
    (folder / "old").touch()
    leftover = only_leftover(rig)
    rename = pool_entries.rename_durably

    def create_and_rename(source, target):
        if next_step in target.name:
            rig.driver("n2").create(STOPPED)
        rename(source, target)

    monkeypatch.setattr(pool_entries, "rename_durably", create_and_rename)
    if next_step == "withdrawn":
        assert_refused(rig, leftover, "have changed")
    else:
        catalogue.purge(rig.context, leftover.id, by="ann")
        assert not (folder / "old").exists()
    assert (folder / "disk.raw").exists()


def test_old_copy_goes_only_while_the_guest_rests_on_other_files(rig, uris):
    use_libvirt(rig, uris, shared=False)
    uuid = guest_on_n1(rig)
    original = rig.driver("n1").folder / uuid
    copy = rig.driver("n2").folder / uuid
    copy.parent.mkdir(exist_ok=True)
    original.rename(copy)
    leftover = only_leftover(rig)
    assert (leftover.origin, catalogue.search(rig.context, "n1").leftovers) == ("old_copy", [])
    assert_refused(rig, leftover, "may be the only copy")

    original.mkdir()
    (original / "disk.raw").touch()
    operation = begin(rig, uuid, "n2")
    assert_refused(rig, leftover, "open migrate operation")
    cancel_operation(rig.context, operation)

    rig.dead |= {"n2"}
    assert list(catalogue.search(rig.context).unanswered) == ["n2:default"]
    assert_refused(rig, leftover, "cannot be checked: node n2")
    rig.dead -= {"n2"}
    assert_purged(rig, leftover)


def test_disk_that_the_audit_keeps_outlasts_a_failed_migration(rig, uris):
    use_libvirt(rig, uris, shared=False)
    stale = replace(STOPPED, uuid=guest_on_n1(rig))
    rig.driver("n2").receive(stale)
    rig.driver("n2").create(stale)
    audit = domain_audit.audit(rig.context)
    clean_up = domain_repairs.delete_domain(rig.context, audit, audit.one(stale.uuid, "n2", has_domain=True), "ann")
    assert rig.carry_out(clean_up.uuid) is WorkResult.DONE
    kept = only_leftover(rig)

    assert carry_on(rig, begin(rig, stale.uuid, "n2")) is WorkResult.FAILED
    rig.work()
    assert only_leftover(rig) == kept


def test_folder_that_is_shared_without_a_storage_name_is_no_old_copy(rig, uris):
    use_libvirt(rig, uris, shared=True)
    guest_on_n1(rig)
    assert_refused(rig, only_leftover(rig), "these very files")


def test_disk_that_a_repair_drops_outlasts_its_instance(rig, uris):
    use_libvirt(rig, uris, shared=False)
    uuid = guest_on_n1(rig, data_disks=[{"name": "logs", "size_gb": 1}])
    file = rig.driver("n1").folder / uuid / "data.logs.qcow2"
    inode = file.stat().st_ino
    libvirt, _ = import_libvirt()
    element = f'<disk type="file"><source file="{file}"/><target dev="vdc"/></disk>'
    libvirt.open(uris["n1"]).lookupByUUIDString(uuid).detachDeviceFlags(element, libvirt.VIR_DOMAIN_AFFECT_CONFIG)
    shutil.copy(file, file.with_name("data.stray.qcow2"))
    stray = only_leftover(rig)
    assert (stray.origin, stray.disks) == ("unknown_disk", ("stray",))
    assert_purged(rig, stray)

    domain_repairs.correct_size(rig.context, domain_audit.audit(rig.context).false_size(uuid, None), "ann")
    assert domain_audit.audit(rig.context).differences == []
    assert rig.carry_out(delete_instance(rig.context, uuid, None, by=FLEET).operation_id) is WorkResult.DONE

    leftover = only_leftover(rig)
    assert (leftover.origin, Path(leftover.path, file.name).stat().st_ino) == ("dropped_disk", inode)


def test_unknown_image_and_snapshot_are_purged_unless_a_domain_needs_them(rig, uris):
    use_libvirt(rig, uris, shared=False)
    settings = rig.context.settings
    image = cached_image(rig.folder)
    Path(settings.snapshots_path, str(uuid4())).mkdir(parents=True)
    Path(settings.blobs_path, "images").mkdir(parents=True, exist_ok=True)
    Path(settings.blobs_path, "images", image.file.sha256).touch()
    rig.driver("n1").create(replace(STOPPED, boot=image))
    found = {leftover.origin: leftover for leftover in catalogue.search(rig.context).leftovers}

    assert_refused(rig, found["unknown_image"], "boots from it")
    rig.dead |= {"n1"}
    assert_refused(rig, found["unknown_image"], "n1 is silent")
    rig.dead -= {"n1"}
    rig.driver("n1").delete(UUID)
    assert_purged(rig, found["unknown_image"])
    assert_purged(rig, found["unknown_snapshot"])


def test_migration_sets_an_old_copy_aside_and_the_cache_keeps_its_image(uris, hosts, tmp_path):
    driver = open_driver(uris["n1"], tmp_path / "n1", migration_uri=uris["n1"])
    spec = replace(STOPPED, boot=cached_image(tmp_path))
    driver.receive(spec)
    hosts[0].run(["qemu-io", "-c", "write -P 7 0 4k", driver.folder / UUID / "disk.qcow2"])

    for _ in range(2):
        driver.receive(spec)
    driver.delete(UUID)
    driver.images.evict(min_age_seconds=0)

    (kept,) = driver.folder.iterdir()
    hosts[0].run(["qemu-io", "-c", "read -P 7 0 4k", kept / "disk.qcow2"])
    shutil.rmtree(kept)
    assert driver.images.evict(min_age_seconds=0) > 0


def test_cache_keeps_the_image_of_a_disk_aside_in_a_further_pool_even_offline(uris, tmp_path):
    driver = open_driver(uris["n1"], tmp_path / "n1", bulk=marked_pool(tmp_path / "bulk"))
    with driver.images.holding(cached_image(tmp_path)) as image:
        driver.pools["bulk"].volumes(UUID).create(ROOT, 1, image=image.disk)
    driver.set_aside(UUID, "old", "bulk")
    assert driver.images.evict(min_age_seconds=0) == 0

    (tmp_path / "bulk").rename(tmp_path / "unmounted")
    assert driver.images.evict(min_age_seconds=0) == 0

    marked_pool(tmp_path / "bulk")
    assert driver.images.evict(min_age_seconds=0) > 0
