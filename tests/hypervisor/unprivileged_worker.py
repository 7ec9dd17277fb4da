"""A program that moves, snapshots and restores a disk as neither root nor QEMU. Arguments: URI, folder."""

import codecs
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import numpy.ma  # noqa: F401 - it is imported late, when this process may no longer read a private checkout

from fleet.model.disks import ROOT
from fleet.model.operations.progress import never, no_progress
from fleet.storage.directory.disk_files import OWN_DISK
from tests.hypervisor.libvirt_driver import marked_pool, move_root, open_driver
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.hypervisor.snapshot_files import IMAGE_CONTENT, copied, put_disk_image, take_snapshot, write_as_guest

ID = 65534  # nobody and nogroup; libvirt needs a user that exists


def main(uri: str, folder: Path) -> None:
    driver = open_driver(uri, folder, bulk=marked_pool(folder / "bulk", "nfs"))
    os.chown(folder / "bulk", ID, ID)
    codecs.lookup("utf-16_be")  # the seed needs it, and the user may be unable to read Python's library
    os.chdir(folder)
    os.setgroups([])
    os.setgid(ID)
    os.setuid(ID)
    spec = replace(EMPTY, boot=put_disk_image(driver))
    os.umask(0o077)  # the daemons' umask
    expected = folder / "expected.raw"
    expected.write_bytes(IMAGE_CONTENT + b"\7" * 2**20)

    driver.create(spec)
    move_root(driver, UUID, "bulk")
    write_as_guest(driver, UUID, "write -P 7 4M 1M")
    move_root(driver, UUID, "default")
    assert not os.access(driver.folder / UUID / "disk.qcow2", os.R_OK)
    source = take_snapshot(driver, UUID)
    write_as_guest(driver, UUID, "write -P 9 4M 1M")
    driver.stop(UUID, force=True)
    driver.install_disk(replace(spec, own_disk=True), source, no_progress, never, replaces=True)
    move_root(driver, UUID, "bulk")
    move_root(driver, UUID, "default")
    driver.start(UUID)
    assert not os.access(driver.folder / UUID / OWN_DISK, os.R_OK)
    driver.save(UUID, no_progress, never)

    copy = expected.with_name("copy.qcow2")
    copy.write_bytes(copied(driver, UUID)[ROOT])
    subprocess.run(["qemu-img", "compare", "-f", "qcow2", "-F", "raw", copy, expected], check=True)
    driver.start(UUID)
    driver.delete(UUID)
    assert list(driver.folder.iterdir()) == []


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
