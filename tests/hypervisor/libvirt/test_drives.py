"""Drives and CD-ROMs on real QEMU. The results come from the guest's serial port, and from QEMU's monitor."""

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.boot import from_cdrom
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.image import Firmware, ImageFormat
from fleet.model.instances.sizes import Size
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import SECONDS_MAX, Node
from tests.hypervisor.libvirt_driver import marked_pool, move_root, open_driver, put_firmware, put_tiny, remove_domains
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.hypervisor.snapshot_files import take_snapshot
from tests.provision import MEMTEST_CDROM, required
from tests.servers import wait_until
from tests.support.guests.cdroms import LOCK_TRAY, OPEN_TRAY, boot_cdrom, boot_disk, put_image

pytestmark = pytest.mark.system

FOR_INSTALLER = {"drives": True, "tablet": True, "seed": False}
CTRL_ALT_DEL = [29, 56, 111]

hosts = libvirt_rig.hosts


@pytest.fixture
def nodes(hosts, tmp_path):
    folders = [tmp_path / host.state.name for host in hosts]
    for folder in folders:
        folder.mkdir()
    yield [
        Node(host, open_driver(host.uri, folder, migration_uri=host.uri), folder)
        for host, folder in zip(hosts, folders, strict=True)
    ]
    for host in hosts:
        remove_domains(import_libvirt()[0].open(host.uri))


@pytest.fixture
def node(nodes):
    return nodes[0]


def cdrom(nodes, text, command=b""):
    return put_image(text, boot_cdrom(text, command), *(node.folder for node in nodes))


def blank(*cdroms, **hardware):
    return replace(EMPTY, memory_mb=32, cdroms=cdroms, request={"virtual_hardware": FOR_INSTALLER | hardware})


def installed(nodes, *cdroms, **hardware):
    system = put_image("system", boot_disk("disk"), *(node.folder for node in nodes), kind=ImageFormat.RAW)
    return replace(blank(*cdroms, **hardware), boot=system)


def domain_of(node):
    return import_libvirt()[0].open(node.host.uri).lookupByUUIDString(UUID)


def ask_qemu(node, command):
    answer = import_libvirt()[1].qemuMonitorCommand(domain_of(node), json.dumps({"execute": command}), 0)
    return json.loads(answer)["return"]


def drives(node):
    return [block for block in ask_qemu(node, "query-block") if block["removable"]]


def inserted(node):
    return [Path(drive["inserted"]["file"]) if "inserted" in drive else None for drive in drives(node)]


def has_tablet(node):
    return any(mouse["absolute"] and "Tablet" in mouse["name"] for mouse in ask_qemu(node, "query-mice"))


def file_of(node, image):
    return node.driver.images.disk_path(image)


def await_boots(node, *expected):
    def boots():
        return re.findall(r"\[(\w+)\]", node.driver.console(UUID, 0, 100_000).content.decode(errors="replace"))

    wait_until(lambda: len(boots()) >= len(expected), seconds=SECONDS_MAX, what=f"the boots {expected}")
    assert boots() == list(expected)


def reboot_from_inside(node):
    domain_of(node).sendKey(import_libvirt()[0].VIR_KEYCODE_SET_LINUX, 0, CTRL_ALT_DEL, len(CTRL_ALT_DEL))


def migrate(source, destination, spec, **options):
    destination.driver.receive(spec)
    source.driver.migrate(MigrationSpec(UUID, destination.endpoint, **options))
    source.driver.delete(UUID)


def test_blank_disk_falls_through_to_the_first_drive(nodes, node):
    first = cdrom(nodes, "first")
    second = cdrom(nodes, "second")

    node.driver.create(blank(first, second))

    await_boots(node, "first")
    assert inserted(node) == [file_of(node, first), file_of(node, second)]
    assert has_tablet(node)
    assert len(ask_qemu(node, "query-block")) == 3  # no seed
    assert node.driver.user_data(UUID) is None


def test_repeated_create_keeps_a_blank_disk_that_may_hold_data(nodes, node):
    spec = replace(blank(cdrom(nodes, "first")), reused_disks=(ROOT,), unconfirmed_disks=(ROOT,))
    node.driver.create(spec)
    node.driver.resize(UUID, Size(1, 32, 2))  # tells this disk from a new one
    node.driver.delete(UUID, keep_disks=True)

    with pytest.raises(HypervisorError):
        node.driver.create(replace(spec, cpu_model="unknown"))
    node.driver.create(spec)

    assert domain_of(node).blockInfo("vda")[0] == 2 * 2**30


def test_drives_count_as_no_disks(nodes, node):
    spec = replace(blank(cdrom(nodes, "first")), data_disks=(Disk("data", 1),))
    node.driver.create(spec)

    node.driver.write_record(UUID, replace(spec.record, request={**spec.request, "disk_iops": 50}))
    assert node.driver.add_disk(UUID, Disk("more", 1))
    node.driver.resize(UUID, Size(1, 32, 2))

    assert node.driver.disk_sizes() == {UUID: {ROOT: 2, "data": 1, "more": 1}}
    wait_until(lambda: node.driver.counters()[UUID].read_bytes, seconds=SECONDS_MAX, what="the counters of its disks")
    assert drives(node)[0]["inserted"]["iops"] == 0


@pytest.mark.usefixtures("qemu_img")
def test_root_disk_moves_to_another_pool_beside_a_cdrom(nodes, node):
    driver = open_driver(node.host.uri, node.folder, bulk=marked_pool(node.folder / "bulk"))
    spec = blank(cdrom(nodes, "first"))
    driver.create(spec)

    move_root(driver, UUID, "bulk")

    assert inserted(node) == [file_of(node, spec.cdroms[0]), None]


def test_uefi_boots_from_the_cdrom(nodes, node, host_packages):
    put_firmware(host_packages, node.folder)
    memtest = put_image("memtest", Path(required(MEMTEST_CDROM).path).read_bytes(), node.folder)

    node.driver.create(replace(blank(memtest, firmware="uefi"), memory_mb=128))

    def has_started():
        return re.search(rb"starting Boot\w+ .UEFI QEMU DVD-ROM", node.driver.console(UUID, 0, 100_000).content)

    wait_until(has_started, seconds=SECONDS_MAX, what="the firmware's start of the CD-ROM")


@pytest.mark.soak
def test_uefi_boots_from_the_cdrom_only_once(node, host_packages):
    """The firmware stores its boot order in its variables. Memtest's hybrid CD-ROM also serves as the disk."""

    def await_starts(*expected):
        def starts():
            console = node.driver.console(UUID, 0, 1_000_000).content.decode(errors="replace")
            return re.findall(r"starting Boot\w+ .UEFI (Misc Device|QEMU DVD-ROM)", console)

        wait_until(lambda: len(starts()) >= len(expected), seconds=SECONDS_MAX, what=f"the starts {expected}")
        assert starts() == list(expected)

    put_firmware(host_packages, node.folder)
    content = Path(required(MEMTEST_CDROM).path).read_bytes()
    system = replace(put_image("system", content, node.folder, kind=ImageFormat.RAW), firmware=Firmware.UEFI)
    node.driver.create(replace(blank(put_image("memtest", content, node.folder)), boot=system, memory_mb=128))
    await_starts("Misc Device")
    node.driver.stop(UUID, force=True)

    node.driver.start_from_cdrom(UUID)
    await_starts("Misc Device", "QEMU DVD-ROM")
    domain_of(node).reset()

    await_starts("Misc Device", "QEMU DVD-ROM", "Misc Device")


def test_boot_from_the_cdrom_applies_once_also_after_a_migration(nodes):
    a, b = nodes
    spec = installed(nodes, cdrom(nodes, "installer"))
    a.driver.create(spec)
    await_boots(a, "disk")

    a.driver.stop(UUID, force=True)
    a.driver.start_from_cdrom(UUID)
    await_boots(a, "disk", "installer")
    a.driver.start_from_cdrom(UUID)  # a repeated attempt
    reboot_from_inside(a)
    await_boots(a, "disk", "installer", "disk")

    a.driver.stop(UUID, force=True)
    a.driver.start_from_cdrom(UUID)
    await_boots(a, "disk", "installer", "disk", "installer")
    migrate(a, b, spec)
    reboot_from_inside(b)
    await_boots(b, "disk")


def test_boot_from_the_cdrom_goes_on_after_a_killed_worker(nodes, node):
    node.driver.create(replace(installed(nodes, cdrom(nodes, "installer")), starts=False))
    domain_of(node).createWithFlags(import_libvirt()[0].VIR_DOMAIN_START_PAUSED)
    assert from_cdrom.is_unfinished(import_libvirt()[0], domain_of(node))

    node.driver.start_from_cdrom(UUID)

    await_boots(node, "installer")


def test_eject_forces_a_locked_tray_and_a_migration_follows(nodes):
    a, b = nodes
    spec = blank(cdrom(nodes, "locking", LOCK_TRAY))
    a.driver.create(spec)
    await_boots(a, "locking")
    assert drives(a)[0]["locked"]

    spec = spec.with_cdrom(1, None)
    assert a.driver.change_cdrom(spec, 1)
    assert inserted(a) == [None, None]
    migrate(a, b, spec)

    assert inserted(b) == [None, None]
    other = cdrom(nodes, "other")
    assert b.driver.change_cdrom(spec.with_cdrom(1, other), 1)
    reboot_from_inside(b)
    await_boots(b, "other")


def test_guest_that_ejects_its_cdrom_migrates_and_gets_it_again(nodes):
    a, b = nodes
    spec = blank(cdrom(nodes, "ejecting", OPEN_TRAY))
    a.driver.create(spec)
    await_boots(a, "ejecting")
    wait_until(lambda: "tray='open'" in domain_of(a).XMLDesc(), seconds=SECONDS_MAX, what="libvirt to see the tray")

    migrate(a, b, spec)
    assert drives(b)[0]["tray_open"]
    b.driver.change_cdrom(spec, 1)

    assert not drives(b)[0]["tray_open"]
    assert inserted(b) == [file_of(b, spec.cdroms[0]), None]


@pytest.mark.parametrize("running", [True, False])
def test_migration_uses_the_cdrom_of_the_destination(nodes, running):
    a, b = nodes
    second = cdrom(nodes, "second")
    spec = replace(blank(None, second), starts=running)
    a.driver.create(spec)
    before = file_of(b, second).stat()

    migrate(a, b, spec, running=running)

    assert inserted(b) == [None, file_of(b, second)]
    assert file_of(b, second).stat().st_mtime_ns == before.st_mtime_ns  # it was not among the copied disks
    b.driver.stop(UUID, force=True)
    b.driver.start(UUID)
    assert inserted(b) == [None, file_of(b, second)]


def test_cache_keeps_the_cdrom_of_a_running_sleeping_or_stopped_guest(nodes, node):
    first = cdrom(nodes, "first")
    spec = blank()
    node.driver.create(spec)
    node.driver.change_cdrom(spec.with_cdrom(1, first), 1)

    assert node.driver.images.evict(min_age_seconds=0) == 0
    node.driver.save(UUID, no_progress, never)
    assert node.driver.images.evict(min_age_seconds=0) == 0
    with pytest.raises(HypervisorError, match="asleep"):
        node.driver.change_cdrom(spec, 1)
    node.driver.start(UUID)
    assert inserted(node) == [file_of(node, first), None]
    node.driver.stop(UUID, force=True)
    assert node.driver.images.evict(min_age_seconds=0) == 0

    node.driver.change_cdrom(spec, 1)
    node.driver.images.evict(min_age_seconds=0)
    assert not file_of(node, first).exists()


def test_missing_cdrom_fails_only_the_boot_from_it(nodes, node):
    lost = cdrom(nodes, "lost")
    node.driver.create(installed(nodes, lost))
    await_boots(node, "disk")
    node.driver.save(UUID, no_progress, never)
    file_of(node, lost).unlink()

    node.driver.start(UUID)
    assert inserted(node) == [None, None]
    node.driver.stop(UUID, force=True)
    with pytest.raises(HypervisorError, match="no CD-ROM in drive 1"):
        node.driver.start_from_cdrom(UUID)
    assert node.states() == {UUID: DomainState.SHUT_OFF}
    node.driver.start(UUID)

    await_boots(node, "disk", "disk")


def test_other_guest_gets_drives_and_tablet_at_its_next_start(nodes, node):
    wanted = installed(nodes, cdrom(nodes, "tools"), seed=True)
    plain = replace(wanted, request={}, cdroms=())
    node.driver.create(plain)
    assert node.driver.put_virtual_hardware(plain)

    assert not node.driver.change_cdrom(wanted, 1)
    assert not node.driver.put_virtual_hardware(wanted)
    node.driver.save(UUID, no_progress, never)
    node.driver.start(UUID)
    assert (drives(node), has_tablet(node)) == ([], False)

    node.driver.stop(UUID, force=True)
    assert node.driver.put_virtual_hardware(wanted)
    node.driver.start(UUID)
    assert inserted(node) == [file_of(node, wanted.cdroms[0]), None]
    assert node.driver.put_virtual_hardware(wanted)
    wait_until(lambda: has_tablet(node), seconds=SECONDS_MAX, what="the tablet")

    node.driver.stop(UUID, force=True)
    assert node.driver.put_virtual_hardware(plain)
    node.driver.start(UUID)
    assert (drives(node), has_tablet(node)) == ([], False)


@pytest.mark.usefixtures("qemu_img")
def test_fork_snapshot_and_restore_keep_the_cdrom(nodes, node):
    spec = installed(nodes, cdrom(nodes, "installer"))
    node.driver.create(spec)
    await_boots(node, "disk")
    copy = replace(spec, uuid=UUID[:-1] + "2", name="copy")
    node.driver.copy_disk(UUID, copy, no_progress, never)
    node.driver.create(copy)
    source = take_snapshot(node.driver, UUID)
    node.driver.stop(UUID, force=True)

    node.driver.install_disk(replace(spec, own_disk=True), source, no_progress, never, replaces=True)
    node.driver.start_from_cdrom(UUID)
    await_boots(node, "disk", "installer")
    reboot_from_inside(node)

    await_boots(node, "disk", "installer", "disk")
    assert node.states() == {UUID: DomainState.RUNNING, copy.uuid: DomainState.RUNNING}


def test_rescue_of_a_guest_without_a_seed(nodes, node, tiny_image):
    spec = replace(blank(cdrom(nodes, "installer")), memory_mb=128, starts=False)
    node.driver.create(spec)

    node.driver.rescue(replace(spec, boot=put_tiny(tiny_image, node.folder), host_name="helper"), no_progress, never)

    wait_until(
        lambda: b"helper" in node.driver.console(UUID, 0, 100_000).content,
        seconds=SECONDS_MAX,
        what="the name in the seed of the rescue system",
    )
    assert len(ask_qemu(node, "query-block")) == 3
    node.driver.remove_rescue(UUID, spec.pool)
    node.driver.start(UUID)
    assert inserted(node) == [file_of(node, spec.cdroms[0]), None]
