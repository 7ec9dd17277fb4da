"""Gives a container host's database a disk that a test can make hang: a file system of its own, on a loop device."""

import contextlib
import fcntl
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from tests.deploy.container_hosts import ContainerHost
from tests.deploy.images import run

DATA = "/var/lib/mysql"
FREEZE = 0xC0045877  # FIFREEZE and FITHAW of linux/fs.h
THAW = 0xC0045878
RESTART = "systemctl start mariadb; /usr/local/sbin/sf-galera wait 240"
MOVE_TO_DISK = f"""
systemctl stop mariadb
mkdir -p /mnt/database
mount /dev/database /mnt/database
rmdir /mnt/database/lost+found
cp -aT {DATA} /mnt/database
umount /mnt/database
mount /dev/database {DATA}
"""
MOVE_BACK = f"""
systemctl stop mariadb
cp -aT {DATA} {DATA}.new
umount --lazy {DATA}
find {DATA} -mindepth 1 -delete
cp -alT {DATA}.new {DATA}
rm -r {DATA}.new /dev/database
"""


class Disk:
    def __init__(self, folder: Path, device: str) -> None:
        self.folder = folder
        self.device = device

    @contextlib.contextmanager
    def hanging(self) -> Iterator[None]:
        """Each process that writes to the disk sleeps uninterruptibly until the block ends."""
        descriptor = os.open(self.folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            assert os.fstat(descriptor).st_dev == Path(self.device).stat().st_rdev, "the folder is on another disk"
            fcntl.ioctl(descriptor, FREEZE, 0)
            try:
                yield
            finally:
                fcntl.ioctl(descriptor, THAW, 0)
        finally:
            os.close(descriptor)


@contextlib.contextmanager
def loop_device(image: Path) -> Iterator[str]:
    """Make a file system in a new file."""
    with image.open("xb") as file:
        file.truncate(4 * 2**30)
    try:
        run("mkfs.ext4", "-q", image)
        device = run("losetup", "--find", "--show", image)
        try:
            yield device
        finally:
            run("losetup", "--detach", device)
    finally:
        image.unlink()


@contextlib.contextmanager
def database_disk(host: ContainerHost) -> Iterator[Disk]:
    """Restarts the host's Galera member before and after the block. The host must not reboot within it."""
    with loop_device(host.site.folder / host.name / "database.img") as device:
        os.mknod(host.path("/dev/database"), stat.S_IFBLK | 0o600, Path(device).stat().st_rdev)
        host.run(MOVE_TO_DISK)
        try:
            host.run(RESTART)
            yield Disk(host.path(DATA), device)
        finally:
            host.run(MOVE_BACK)
        host.run(RESTART)
