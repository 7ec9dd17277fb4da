"""UEFI guests on real QEMU, whose two hosts have the firmware at different paths."""

from __future__ import annotations

from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest

from fleet.hypervisor.libvirt.boot.firmware import VARIABLES, read_variables
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.image import Firmware
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from tests.hypervisor import libvirt_rig
from tests.hypervisor.libvirt_driver import marked_pool, put_firmware
from tests.hypervisor.libvirt_rig import NAMES, cached_image, use_libvirt
from tests.servers import wait_until
from tests.support.rigs.operation_steps import begin, carry_on, clean, forked, running
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
rig = libvirt_rig.rig

BOOT_SECONDS_MAX = 180
# The end of the firmware's spare area, which it needs only when the variable store is full.
MARK_AT = -4096
BOOT_ORDER = "BootOrder".encode("utf-16-le")


def uefi_guest(rig: Outage, uris: dict[str, str], packages: Path, storage: str | None = None) -> str:
    for name in NAMES:
        put_firmware(packages, rig.folder / name)
    use_libvirt(rig, uris, shared=storage is not None)
    rig.publish(storage=storage)
    images.add(rig.db, replace(cached_image(rig.folder), arch="amd64", firmware=Firmware.UEFI), by=FLEET)
    uuid = running(rig, "n1", image="i", memory_mb=96)
    rig.publish(storage=storage)
    return uuid


def folder_of(rig: Any, uuid: str) -> Path:
    return Path(rig.driver(rig.instance(uuid).node).folder, uuid)


def domain_of(rig: Outage, uris: dict[str, str], uuid: str) -> Any:
    return import_libvirt()[0].open(uris[rig.instance(uuid).node or ""]).lookupByUUIDString(uuid)


def power(rig: Outage, uuid: str, kind: OperationKind) -> None:
    accepted = change_power(rig.context, uuid, None, kind, force=kind is OperationKind.STOP, by=FLEET)
    assert carry_on(rig, accepted.operation_id) is WorkResult.DONE


def move(rig: Outage, uuid: str, node: str) -> None:
    operation = begin(rig, uuid, node)
    assert carry_on(rig, operation) is WorkResult.DONE, rig.operation(operation).error
    clean(rig, uuid)


def write_mark(folder: Path, mark: bytes) -> None:
    with (folder / VARIABLES).open("r+b") as file:
        file.seek(MARK_AT, 2)
        file.write(mark)


def test_variables_follow_a_paused_stopped_forked_and_running_guest(rig, uris, host_packages):
    uuid = uefi_guest(rig, uris, host_packages)
    assert rig.instance(uuid).guest["has_uefi"]
    stored = folder_of(rig, uuid) / VARIABLES
    wait_until(lambda: BOOT_ORDER in stored.read_bytes(), seconds=BOOT_SECONDS_MAX, what="the firmware's boot order")
    domain_of(rig, uris, uuid).suspend()
    written = read_variables(folder_of(rig, uuid))

    move(rig, uuid, "n2")
    assert f"{rig.folder}/n2/firmware/" in domain_of(rig, uris, uuid).XMLDesc(0)
    power(rig, uuid, OperationKind.STOP)
    assert read_variables(folder_of(rig, uuid)) == written

    move(rig, uuid, "n1")
    assert read_variables(folder_of(rig, uuid)) == written

    write_mark(folder_of(rig, uuid), b"of the source")
    copy = forked(rig, uuid)
    assert carry_on(rig, copy.operation_id) is WorkResult.DONE
    move(rig, copy.uuid, "n2")
    assert b"of the source" in read_variables(folder_of(rig, copy.uuid))


def test_stopped_guest_stays_if_its_variables_changed_after_they_were_sent(rig, uris, host_packages):
    uuid = uefi_guest(rig, uris, host_packages)
    power(rig, uuid, OperationKind.STOP)
    operation = begin(rig, uuid, "n2")
    assert rig.carry_out(operation) is WorkResult.REDIRECTED
    write_mark(folder_of(rig, uuid), b"written later")

    assert carry_on(rig, operation) is WorkResult.FAILED

    assert "latest UEFI variables" in rig.operation(operation).error
    assert (rig.states("n1"), rig.states("n2")) == ({"i": "shut_off"}, {})


def test_shared_variables_survive_migration_and_evacuation_until_delete(rig, uris, host_packages):
    uuid = uefi_guest(rig, uris, host_packages, storage="nfs")
    folder = folder_of(rig, uuid)
    power(rig, uuid, OperationKind.STOP)
    write_mark(folder, b"of this guest")
    rig.elect()

    move(rig, uuid, "n2")
    assert rig.run(rig.evacuate("n2")).state == "done"
    rig.revive("n2", storage="nfs")
    power(rig, uuid, OperationKind.START)

    assert (rig.states("n1"), rig.states("n2")) == ({"i": "running"}, {})
    assert b"of this guest" in read_variables(folder)
    assert carry_on(rig, delete_instance(rig.context, uuid, None, by=FLEET).operation_id) is WorkResult.DONE
    assert not folder.exists()


@pytest.mark.parametrize("storage", [None, "nfs"])
def test_variables_follow_a_root_disk_in_a_shared_pool(rig, uris, host_packages, storage):
    """`storage` is that of `default`, which has only the guest's home."""
    for name in NAMES:
        put_firmware(host_packages, rig.folder / name)
    use_libvirt(rig, uris, shared=bool(storage), fast=marked_pool(rig.folder / "fast", "nfs-2"))
    pool = PoolSample(storage="nfs-2", total_gb=100, foreign_gb=0)
    metrics = {"storage": storage, "storage_pools": {"fast": asdict(pool)}}
    rig.publish(**metrics)
    images.add(rig.db, replace(cached_image(rig.folder), arch="amd64", firmware=Firmware.UEFI), by=FLEET)
    created = rig.create(image="i", memory_mb=96, disk_gb=1, pool="fast", placement={"node": "n1"})
    assert carry_on(rig, created.operation_id) is WorkResult.DONE
    uuid = created.uuid
    folder = rig.folder / "fast" / uuid
    inode = (folder / "disk.qcow2").stat().st_ino
    move(rig, uuid, "n2")
    power(rig, uuid, OperationKind.STOP)
    write_mark(folder, b"of this guest")
    rig.elect()

    assert rig.run(rig.evacuate("n2")).state == "done"
    assert rig.driver("n1").has_own_copy(uuid) == (storage is None)  # a failed start would delete such a home
    rig.revive("n2", **metrics)
    power(rig, uuid, OperationKind.START)

    assert (rig.states("n1"), rig.states("n2")) == ({"i": "running"}, {})
    assert str(folder / VARIABLES) in domain_of(rig, uris, uuid).XMLDesc(0)
    assert b"of this guest" in read_variables(folder)
    assert (folder / "disk.qcow2").stat().st_ino == inode
    assert carry_on(rig, delete_instance(rig.context, uuid, None, by=FLEET).operation_id) is WorkResult.DONE
    assert not list(rig.folder.rglob(f"{uuid}*"))
