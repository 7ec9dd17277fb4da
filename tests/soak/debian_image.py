"""A Debian 13 disk like the official cloud images, made from packages alone: cloud-init, SSH and their boot loader."""

from __future__ import annotations

import hashlib
import os
import shlex
import struct
import subprocess
import tempfile
from pathlib import Path

from tests.deploy.roots import cache
from tests.provision import MMDEBSTRAP, cannot_run, required

MAKE_SECONDS_MAX = 1200
SUITE = "trixie"
PACKAGES = (
    "cloud-guest-utils",
    "cloud-init",
    "dhcpcd-base",
    "e2fsprogs",
    "grub-cloud-amd64",  # the GRUB settings of Debian's cloud images
    "ifupdown",
    "linux-image-cloud-amd64",
    "openssh-server",
    "systemd-sysv",
    "udev",
)
PARTITION_MB = 1535
START_SECTOR = 2048  # the boot loader lies before it
# Arguments: the new root, an output folder, the partition's start and its size.
MAKE = r"""set -e
# Debian's scripts write grub.cfg. They ask grub-probe about a disk that does not exist yet, so a script answers.
mv "$1/usr/sbin/grub-probe" "$1/tmp/"
cat >"$1/usr/sbin/grub-probe" <<'END'
#!/bin/sh
case "$*" in
  *=device*) echo /dev/vda1 ;;
  *=partmap*) echo msdos ;;
  *=compatibility_hint*) echo hd0,msdos1 ;;
  *uuid*) exit 1 ;;
  *=fs*) echo ext2 ;;
esac
END
printf '#!/bin/sh\necho "$1"\n' >"$1/usr/local/bin/grub-mkrelpath"
chmod +x "$1/usr/sbin/grub-probe" "$1/usr/local/bin/grub-mkrelpath"
# What grub-install copies. Without the font, GRUB does not try its graphical terminal.
install -D -t "$1/boot/grub/fonts" "$1/usr/share/grub/unicode.pf2"
cp -r "$1/usr/lib/grub/i386-pc" "$1/boot/grub/"
chroot "$1" env grub_mkrelpath=/usr/local/bin/grub-mkrelpath grub-mkconfig -o /boot/grub/grub.cfg
grep -q '^terminal_output gfxterm' "$1/boot/grub/grub.cfg"
mv "$1/tmp/grub-probe" "$1/usr/sbin/"
rm "$1/usr/local/bin/grub-mkrelpath"
echo '/dev/vda1 / ext4 rw 0 0' >"$1/etc/fstab"
chroot "$1" grub-mkimage -O i386-pc -p '(hd0,msdos1)/boot/grub' -o /tmp/core.img biosdisk part_msdos ext2
mv "$1/tmp/core.img" "$2/"
cp "$1/usr/lib/grub/i386-pc/boot.img" "$2/"
rm -rf "$1"/tmp/* "$1"/var/lib/apt/lists/* "$1"/var/cache/apt/* "$1"/etc/ssh/ssh_host_*
: >"$1/etc/machine-id"
# /proc, /sys and /dev are mounted in the root while this runs, and mke2fs would copy them.
mkdir -p "$2/root/proc" "$2/root/sys" "$2/root/dev"
find "$1" -mindepth 1 -maxdepth 1 ! -name proc ! -name sys ! -name dev -exec cp -a -t "$2/root" {} +
mke2fs -q -t ext4 -d "$2/root" -E offset=$3 "$2/disk" $4
"""


def debian_image() -> Path:
    """Return the disk, in the format raw, from the user's cache or newly made in some minutes."""
    if os.geteuid() != 0:
        cannot_run("a Debian root file system is made by root only; run this test as root")
    mmdebstrap = required(MMDEBSTRAP).path
    digest = hashlib.sha256(" ".join((SUITE, *PACKAGES, MAKE)).encode()).hexdigest()[:16]
    image = cache("images") / f"debian-{digest}.raw"
    if image.exists():
        return image
    with tempfile.TemporaryDirectory(dir=image.parent) as folder:
        make = ["sh", "-c", MAKE, "make", "$1", folder, str(START_SECTOR * 512), f"{PARTITION_MB}M"]
        command = [
            str(mmdebstrap),
            "--quiet",
            "--variant=minbase",
            "--format=null",
            f"--include={','.join(PACKAGES)}",
            "--dpkgopt=force-unsafe-io",
            "--dpkgopt=path-exclude=/usr/share/doc/*",
            "--dpkgopt=path-exclude=/usr/share/locale/*",
            "--dpkgopt=path-exclude=/usr/share/man/*",
            "--customize-hook=" + shlex.join(make).replace("'$1'", '"$1"'),
            SUITE,
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=MAKE_SECONDS_MAX, check=False)
        assert done.returncode == 0, f"no Debian image could be made: {done.stderr.strip()[-2000:]}"
        disk = Path(folder, "disk")
        write_boot_loader(disk, Path(folder, "boot.img").read_bytes(), Path(folder, "core.img").read_bytes())
        disk.rename(image)
    return image


def write_boot_loader(disk: Path, boot: bytes, core: bytes) -> None:
    """Write GRUB's two parts and a partition table with one Linux partition, from which BIOSes boot."""
    partition = struct.pack(
        "<B3sB3sII", 0x80, b"\xfe\xff\xff", 0x83, b"\xfe\xff\xff", START_SECTOR, PARTITION_MB * 2048
    )
    with disk.open("r+b") as file:
        file.write(boot[:446] + partition.ljust(64, b"\0") + b"\x55\xaa" + core)
