"""The room for a restore, from the snapshot store to a real node."""

import shutil
from types import SimpleNamespace

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.base.units import MIB
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.storage.incoming_disk import IncomingDisk
from tests.hypervisor import libvirt_rig
from tests.hypervisor.libvirt_rig import use_libvirt
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.operation_steps import power

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("qemu_img")]

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
rig = libvirt_rig.rig


def test_restore_without_room_for_the_unpacked_disk_downloads_nothing(rig, uris, monkeypatch):
    use_libvirt(rig, uris, shared=False)
    created = rig.create(memory_mb=64, disk_gb=1, placement={"node": "n1"})
    rig.carry_out(created.operation_id)
    rig.carry_out(power(rig, created.uuid, "stop", force=True))
    with (rig.driver("n1").folder / created.uuid / "disk.raw").open("r+b") as disk:
        disk.write(b"data" * 4 * MIB)
    assert taken(rig, created.uuid, "good").size_bytes < MIB
    restoring = restore_instance(rig.context, created.uuid, None, "good", by=FLEET).operation_id
    monkeypatch.setattr(shutil, "disk_usage", lambda _folder: SimpleNamespace(free=10 * MIB))
    monkeypatch.delattr(IncomingDisk, "blocks")

    assert rig.carry_out(restoring) is WorkResult.FAILED
    assert "no room for the snapshot in pool default (18 MiB)" in rig.operation(restoring).error
