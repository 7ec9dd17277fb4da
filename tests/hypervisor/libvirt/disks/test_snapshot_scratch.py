"""A real guest that writes during its snapshot, in a pool that is too small for the scratch file."""

import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.agent.watches.scratch_watch import ScratchWatch
from fleet.hypervisor.libvirt.disks import snapshot
from fleet.hypervisor.libvirt.disks.snapshot import DiskExport
from fleet.model.base.units import MIB
from fleet.model.domains.domain import PauseReason
from fleet.model.domains.driver_errors import HypervisorError
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_tiny, remove_domains
from tests.hypervisor.snapshot_files import copied
from tests.servers import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

# The pool holds the disk's 8 MiB once, but not twice.
POOL_MB = 14
REWRITES = """#!/bin/sh
yes | head -c 8388608 >/tmp/data
while dd if=/tmp/data of=/dev/vda bs=1M conv=fsync 2>/dev/null; do echo WRITTEN >/dev/console; sleep 1; done &
"""
# A program that `nsenter` starts would have lost the right to mount.
MOUNT = """
import ctypes, os, sys
pid, folder, options = sys.argv[1:]
libc = ctypes.CDLL(None)
for namespace in [os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY) for kind in ("user", "mnt")]:
    assert libc.setns(namespace, 0) == 0
assert libc.mount(b"pool", folder.encode(), b"tmpfs", 0, options.encode()) == 0
os.mkdir(f"{folder}/pool")
"""


def small_pool(host: LibvirtHost, folder: Path) -> Path:
    """Only the host can mount a file system. Outside it, the same path leads there through a link."""
    pid = host.pids()["init"]
    folder.mkdir()
    (folder / "pool").symlink_to(f"/proc/{pid}/root{folder}/pool")
    subprocess.run([sys.executable, "-c", MOUNT, str(pid), folder, f"size={POOL_MB}m"], check=True)
    return folder / "pool"


def await_write(driver) -> None:
    """Wait for a pass of the guest that ends from now on."""

    def passes() -> int:
        return driver.console(UUID, 0, MIB).content.count(b"WRITTEN")

    before = passes()
    wait_until(lambda: passes() > before, seconds=SECONDS_MAX, what="the guest's write")


@pytest.fixture
def driver(libvirt_host, host_packages, tiny_image, tmp_path, monkeypatch):
    libvirt = load_binding(host_packages)
    monkeypatch.setattr(snapshot, "HEADROOM_BYTES", 2 * MIB)
    (tmp_path / "guests").symlink_to(small_pool(libvirt_host, tmp_path / "small"))
    made = open_driver(libvirt_host.uri, tmp_path)
    try:
        made.create(replace(GUEST, boot=put_tiny(tiny_image, tmp_path), user_data=REWRITES))
        await_write(made)
        yield made
    finally:
        remove_domains(libvirt.open(libvirt_host.uri))


@pytest.fixture(params=["shown", "hidden"])
def limit(request, monkeypatch):
    """The pool's size can stand for a quota that the free space does not show."""
    if request.param == "hidden":
        monkeypatch.setattr(snapshot, "free_bytes", lambda _folder: 2**50)
        monkeypatch.setattr(snapshot, "require_room", lambda *_: None)


@pytest.mark.usefixtures("limit")
def test_worker_ends_the_job_even_if_its_reader_is_stuck(driver):
    def stay_stuck() -> None:
        wait_until(lambda: UUID not in driver.served_domains(), seconds=SECONDS_MAX, what="the end of the job")
        await_write(driver)

    with pytest.raises(HypervisorError, match="no room for the blocks that the guest overwrites") as caught:
        copied(driver, UUID, first=stay_stuck)

    assert not caught.value.transient
    assert [path for path in (driver.folder / UUID).iterdir() if path.is_dir()] == []


@pytest.mark.usefixtures("limit")
def test_guest_runs_on_although_the_worker_is_frozen(driver, libvirt_host, tmp_path, monkeypatch):
    def is_paused() -> bool:
        return driver.domains()[0].paused_by is PauseReason.IO_ERROR

    def stay_frozen() -> None:
        wait_until(is_paused, seconds=SECONDS_MAX, what="the full pool")
        watch = ScratchWatch(open_driver(libvirt_host.uri, tmp_path))
        wait_until(lambda: watch.look() or not is_paused(), seconds=SECONDS_MAX, what="the end of the pause")
        await_write(driver)

    monkeypatch.setattr(DiskExport, "_watching", lambda *_: nullcontext())

    with pytest.raises(HypervisorError, match="ended early"):
        copied(driver, UUID, first=stay_frozen)
