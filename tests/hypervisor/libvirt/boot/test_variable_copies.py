"""The sync of a file in the root disk's pool. `disks/test_move.py` and `test_driver_on_ceph.py` test the copies."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.model.image import Firmware
from fleet.storage.home import VARIABLES
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_firmware, watching_variables
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.hypervisor.snapshot_files import put_disk_image
from tests.servers import wait_until

pytestmark = pytest.mark.system


@pytest.fixture
def driver(libvirt_host, host_packages, tmp_path):
    load_binding(host_packages)
    put_firmware(host_packages, tmp_path)
    made = open_driver(libvirt_host.uri, tmp_path)
    yield made
    made.delete(UUID, keep_disks=True)


@pytest.fixture
def synced_variables(monkeypatch):
    """What a power cut would leave of each file of variables, by its path."""

    def recording_fsync(file):
        descriptor = file if isinstance(file, int) else file.fileno()
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        if path.name == VARIABLES:
            synced[path] = path.read_bytes()
        fsync(file)

    synced = {}
    fsync = os.fsync
    monkeypatch.setattr(os, "fsync", recording_fsync)
    return synced


def test_changes_of_a_running_guest_are_synced(driver, synced_variables, tmp_path):
    def is_synced(content):
        return content in synced_variables.get(path, b"")

    path = (tmp_path / "guests" / UUID / VARIABLES).resolve()
    image = replace(put_disk_image(driver), firmware=Firmware.UEFI)
    with watching_variables(driver):
        driver.create(replace(EMPTY, memory_mb=96, boot=image))
        wait_until(lambda: is_synced("BootOrder".encode("utf-16-le")), seconds=240, what="the firmware's own write")

        with path.open("r+b") as variables:
            variables.seek(-len(b"later"), os.SEEK_END)
            variables.write(b"later")
        wait_until(lambda: is_synced(b"later"), seconds=50, what="a later write")
