"""Changes of the firmware, from the update to real QEMU, on two hosts that have the firmware at different paths."""

from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.boot.firmware import read_variables, write_variables
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.ledger import updates
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.image import Firmware, Image, ImageFile, ImageFormat
from fleet.model.operations.operation import WorkResult
from fleet.storage.formats.uefi.boot_entries import entry_for, with_entries
from fleet.storage.formats.uefi.loaders import vendor_loaders
from fleet.storage.formats.uefi.variable_store import variables_in, with_variables
from tests.hypervisor import libvirt_rig
from tests.hypervisor.image_files import digest
from tests.hypervisor.libvirt_driver import marked_pool, move_root, put_both_firmwares
from tests.hypervisor.libvirt_rig import NAMES, use_libvirt
from tests.support.guests.two_loaders import MEMORY_MB, SIGNED, UNSIGNED, booted_loader, console_end, write_two_loaders
from tests.support.rigs.operation_steps import begin, carry_on, clean, forked, power, running
from tests.support.services.update_setup import history, update
from tests.support.storage.efi_disks import PARTITION_GUID, variable

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
rig = libvirt_rig.rig

TO_SECURE = {"virtual_hardware": {"firmware": "secure"}, "reset_variables": True}
MARK = variable("Mark", vendor=PARTITION_GUID)


def installed_guest(rig, uris, packages, storage=None, **pools) -> str:
    """Return a stopped guest with plain UEFI, whose variables have the mark and an entry for each loader."""
    content = write_two_loaders(rig.folder / "disk.raw").read_bytes()
    file = ImageFile(digest(content), len(content))
    for name in NAMES:
        put_both_firmwares(packages, rig.folder / name)
        (rig.folder / name / "images" / f"{file.sha256}.raw").write_bytes(content)
    use_libvirt(rig, uris, shared=storage is not None, **pools)
    rig.publish(storage=storage)
    image = Image(id="i", name="i", format=ImageFormat.RAW, arch="amd64", min_disk_gb=0, file=file)
    images.add(rig.db, replace(image, firmware=Firmware.UEFI), by=FLEET)
    uuid = running(rig, "n1", image="i", memory_mb=MEMORY_MB, disk_gb=1)
    rig.publish(storage=storage)
    finish(rig, power(rig, uuid, "stop", force=True))
    loaders = vendor_loaders(lambda offset, length: content[offset : offset + length], "amd64")
    set_variables(rig, uuid, with_entries([MARK], [entry_for(loader) for loader in loaders]))
    return uuid


def folder_of(rig, uuid) -> Path:
    return Path(rig.driver(rig.instance(uuid).node).folder, uuid)


def variables_of(rig, uuid):
    return variables_in(read_variables(folder_of(rig, uuid)))


def set_variables(rig, uuid, variables) -> None:
    write_variables(folder_of(rig, uuid), with_variables(read_variables(folder_of(rig, uuid)), variables))


def domain_of(rig, uris, uuid):
    return import_libvirt()[0].open(uris[rig.instance(uuid).node]).lookupByUUIDString(uuid)


def finish(rig, operation) -> None:
    assert carry_on(rig, operation) is WorkResult.DONE, rig.operation(operation).error


def move(rig, uuid, node) -> None:
    finish(rig, begin(rig, uuid, node))
    clean(rig, uuid)


def boot(rig, uuid, start=None) -> str:
    driver = rig.driver(rig.instance(uuid).node)
    offset = console_end(driver, uuid)
    if start is None:
        finish(rig, power(rig, uuid, "start"))
    else:
        start()
    return booted_loader(driver, uuid, offset)


@pytest.mark.soak
def test_secure_boot_begins_at_the_next_start_and_lasts_through_moves(rig, uris, host_packages):
    uuid = installed_guest(rig, uris, host_packages)
    assert boot(rig, uuid) == UNSIGNED
    update(rig.context, uuid, **TO_SECURE)
    move(rig, uuid, "n2")
    assert MARK in variables_of(rig, uuid)

    assert boot(rig, uuid, lambda: finish(rig, power(rig, uuid, "reboot", force=True))) == SIGNED
    assert MARK not in variables_of(rig, uuid)
    assert "variables_reset" not in rig.instance(uuid).request

    move(rig, uuid, "n1")
    assert boot(rig, uuid, domain_of(rig, uris, uuid).reset) == SIGNED
    finish(rig, power(rig, uuid, "stop", force=True))
    move(rig, uuid, "n2")
    assert boot(rig, uuid) == SIGNED
    assert f"{rig.folder}/n2/firmware/" in domain_of(rig, uris, uuid).XMLDesc(0)
    assert len(history(rig.db, uuid, updates.VARIABLES_RESET)) == 1


@pytest.mark.soak
def test_fork_and_evacuation_carry_out_a_pending_reset(rig, uris, host_packages):
    uuid = installed_guest(rig, uris, host_packages, storage="nfs")
    finish(rig, power(rig, uuid, "start"))
    update(rig.context, uuid, **TO_SECURE)
    copy = forked(rig, uuid)
    finish(rig, copy.operation_id)
    assert booted_loader(rig.driver("n1"), copy.uuid) == SIGNED
    assert MARK in variables_of(rig, uuid)
    finish(rig, power(rig, copy.uuid, "stop", force=True))
    set_variables(rig, copy.uuid, [*variables_of(rig, copy.uuid), MARK])
    domain_of(rig, uris, uuid).destroy()
    offset = console_end(rig.driver("n1"), uuid)
    rig.elect()

    assert rig.run(rig.evacuate("n1")).state == "done"

    assert booted_loader(rig.driver("n2"), uuid, offset) == SIGNED
    assert boot(rig, copy.uuid) == SIGNED
    assert [MARK in variables_of(rig, one) for one in (uuid, copy.uuid)] == [False, True]
    assert ["variables_reset" in rig.instance(one).request for one in (uuid, copy.uuid)] == [False, False]


def test_reset_is_not_repeated_if_the_ledger_never_hears_of_it(rig, uris, host_packages, monkeypatch):
    uuid = installed_guest(rig, uris, host_packages)

    def start_and_stop() -> None:
        finish(rig, power(rig, uuid, "start"))
        finish(rig, power(rig, uuid, "stop", force=True))

    update(rig.context, uuid, reset_variables=True)
    with monkeypatch.context() as patched:
        patched.setattr(updates, "end_reset", lambda *_: None)
        start_and_stop()
        assert MARK not in variables_of(rig, uuid)
        set_variables(rig, uuid, [*variables_of(rig, uuid), MARK])
        move(rig, uuid, "n2")
    assert "variables_reset" in rig.instance(uuid).request

    start_and_stop()
    assert MARK in variables_of(rig, uuid)
    assert "variables_reset" not in rig.instance(uuid).request

    update(rig.context, uuid, reset_variables=True)
    start_and_stop()
    assert MARK not in variables_of(rig, uuid)


@pytest.mark.soak
def test_variables_outlast_a_time_with_bios_and_the_end_of_secure_boot(rig, uris, host_packages):
    uuid = installed_guest(rig, uris, host_packages)
    update(rig.context, uuid, virtual_hardware={"firmware": "bios"})
    finish(rig, power(rig, uuid, "start"))
    assert "<loader" not in domain_of(rig, uris, uuid).XMLDesc(0)
    move(rig, uuid, "n2")
    finish(rig, power(rig, uuid, "stop", force=True))
    move(rig, uuid, "n1")
    assert MARK in variables_of(rig, uuid)

    update(rig.context, uuid, **TO_SECURE)
    assert boot(rig, uuid) == SIGNED
    finish(rig, power(rig, uuid, "stop", force=True))
    set_variables(rig, uuid, [*variables_of(rig, uuid), MARK])

    update(rig.context, uuid, virtual_hardware={"firmware": "uefi"})
    assert boot(rig, uuid) == UNSIGNED
    assert MARK in variables_of(rig, uuid)


@pytest.mark.parametrize("firmware", ["bios", pytest.param("secure", marks=pytest.mark.soak)])
def test_variables_follow_the_root_disk_to_another_pool(rig, uris, host_packages, firmware):
    uuid = installed_guest(rig, uris, host_packages, fast=marked_pool(rig.folder / "fast"))
    update(rig.context, uuid, virtual_hardware={"firmware": firmware}, reset_variables=firmware == "secure")
    finish(rig, power(rig, uuid, "start"))
    driver = rig.driver("n1")

    move_root(driver, uuid, "fast")
    driver.stop(uuid, force=True)

    if firmware == "secure":
        assert boot(rig, uuid, lambda: driver.start(uuid)) == SIGNED
    else:
        assert MARK in variables_in(read_variables(rig.folder / "fast" / uuid))
