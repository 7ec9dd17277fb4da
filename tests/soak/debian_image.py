"""Debian disks like the official cloud images, made from packages alone.

They have the official images' partitions, GRUB settings, kernel, cloud-init and netplan, and also the guest agent.
A disk can have NetworkManager or ifupdown in place of netplan.
`python -m tests.soak.debian_image` makes all of them and prints their paths.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import struct
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from tests.deploy.roots import cache
from tests.provision import MMDEBSTRAP, cannot_run, required
from tests.user_shell import download_environment

MAKE_SECONDS_MAX = 1200
SUITES = {12: "bookworm", 13: "trixie"}
PACKAGES = (
    "cloud-guest-utils",
    "cloud-init",
    "dbus",
    "e2fsprogs",
    "fdisk",
    "grub-cloud-amd64",  # the GRUB settings of Debian's cloud images
    "iproute2",
    "linux-image-cloud-amd64",
    "mtools",  # fills the EFI system partition without mounting it
    "netbase",
    "openssh-server",
    "qemu-guest-agent",
    "sudo",
    "systemd-sysv",
    "udev",
    "zstd",
)


class NetworkStack(NamedTuple):
    packages: tuple[str, ...]
    set_up: str  # runs in the new root


RENDERER = "echo 'system_info: {network: {renderers: [%s]}}' >/etc/cloud/cloud.cfg.d/90_renderer.cfg"
NETWORK_STACKS = {
    "netplan": NetworkStack(("netplan.io", "systemd-resolved"), "systemctl enable systemd-networkd"),
    "network-manager": NetworkStack(("network-manager",), RENDERER % "network-manager" + "; : >/etc/resolv.conf"),
    # cloud-init's ifupdown files add the IPv4 default route with `route`.
    "ifupdown": NetworkStack(("ifupdown", "net-tools", "resolvconf"), RENDERER % "eni"),
}
SECTOR_BYTES = 512
BOOT_CODE_BYTES = 440  # the part of the first sector before the disk's signature and partition table
BIOS_PARTITION_SECTOR = 2048
# Arguments: the new root, an output folder, and the set-up of the network stack.
MAKE = r"""set -e
uuid=6f1c7a52-3d0e-4b8a-9c47-0a5e2d9b7f13
# Debian's scripts write grub.cfg. They ask grub-probe about a disk that does not exist yet, so a script answers.
mv "$1/usr/sbin/grub-probe" "$1/tmp/"
cat >"$1/usr/sbin/grub-probe" <<END
#!/bin/sh
case "\$*" in
  *=device*) echo /dev/vda1 ;;
  *=partmap*) echo gpt ;;
  *=compatibility_hint*) echo hd0,gpt1 ;;
  *=fs_uuid*) echo $uuid ;;
  *uuid*) exit 1 ;;
  *=fs*) echo ext2 ;;
esac
END
printf '#!/bin/sh\necho "$1"\n' >"$1/usr/local/bin/grub-mkrelpath"
chmod +x "$1/usr/sbin/grub-probe" "$1/usr/local/bin/grub-mkrelpath"
# What grub-install copies. Without the font, GRUB does not try its graphical terminal.
mkdir -p "$1/boot/grub/fonts"
find "$1/usr/share/grub" -name unicode.pf2 -exec cp -t "$1/boot/grub/fonts" {} +
cp -r "$1/usr/lib/grub/i386-pc" "$1/usr/lib/grub/x86_64-efi" "$1/boot/grub/"
chroot "$1" env grub_mkrelpath=/usr/local/bin/grub-mkrelpath grub-mkconfig -o /boot/grub/grub.cfg
grep -q 'console=ttyS0' "$1/boot/grub/grub.cfg"
mv "$1/tmp/grub-probe" "$1/usr/sbin/"
rm "$1/usr/local/bin/grub-mkrelpath"
chroot "$1" env NETWORK_SET_UP="$3" sh -e <<'END'
cd /tmp
truncate --size 1600M disk
sfdisk --quiet disk <<'TABLE'
label: gpt
disk14: start=2048, size=6144, type=21686148-6449-6E6F-744E-656564454649
disk15: start=8192, size=122880, type=uefi
disk1: start=131072, size=1535MiB, type=linux
TABLE
grub-mkimage -O i386-pc -p '(,gpt1)/boot/grub' -o core.img biosdisk part_gpt ext2
grub-mkimage -O x86_64-efi -p '(,gpt1)/boot/grub' -o BOOTX64.EFI part_gpt ext2
mformat -i disk@@4M -T 122880 -h 64 -s 32 ::
mmd -i disk@@4M ::EFI ::EFI/BOOT
mcopy -i disk@@4M BOOTX64.EFI ::EFI/BOOT
eval "$NETWORK_SET_UP"
END
mv "$1/tmp/disk" "$1/tmp/core.img" "$2/"
cp "$1/usr/lib/grub/i386-pc/boot.img" "$2/"
echo "UUID=$uuid / ext4 rw,discard,errors=remount-ro 0 1" >"$1/etc/fstab"
echo localhost >"$1/etc/hostname"
printf '127.0.0.1 localhost\n::1 localhost\n' >"$1/etc/hosts"
rm -rf "$1"/tmp/* "$1"/var/lib/apt/lists/* "$1"/var/cache/apt/* "$1"/etc/ssh/ssh_host_*
rm -f "$1/var/lib/dbus/machine-id" "$1/usr/sbin/policy-rc.d"
: >"$1/etc/machine-id"
# /proc, /sys and /dev are mounted in the root while this runs, and mke2fs would copy them.
mkdir -p "$2/root/proc" "$2/root/sys" "$2/root/dev"
find "$1" -mindepth 1 -maxdepth 1 ! -name proc ! -name sys ! -name dev -exec cp -a -t "$2/root" {} +
mke2fs -q -F -t ext4 -U $uuid -d "$2/root" -E nodiscard,offset=$((64 << 20)) "$2/disk" 1535M
"""


def debian_image(release: int, network_stack: str = "netplan") -> Path:
    """Return a raw disk that boots with BIOS and with UEFI, from the user's cache or newly made in some minutes."""
    if os.geteuid() != 0:
        cannot_run("a Debian root file system is made by root only; run this test as root")
    mmdebstrap = required(MMDEBSTRAP).path
    stack = NETWORK_STACKS[network_stack]
    packages = (*PACKAGES, *stack.packages)
    digest = hashlib.sha256(" ".join((*packages, stack.set_up, MAKE)).encode()).hexdigest()[:16]
    image = cache("images") / f"debian-{release}-{digest}.raw"
    if image.exists():
        return image
    with tempfile.TemporaryDirectory(dir=image.parent) as folder:
        make = ["sh", "-c", MAKE, "make", "$1", folder, stack.set_up]
        command = [
            str(mmdebstrap),
            "--quiet",
            "--variant=minbase",
            "--format=null",
            f"--include={','.join(packages)}",
            "--dpkgopt=force-unsafe-io",
            "--dpkgopt=path-exclude=/usr/share/doc/*",
            "--dpkgopt=path-exclude=/usr/share/locale/*",
            "--dpkgopt=path-exclude=/usr/share/man/*",
            "--customize-hook=" + shlex.join(make).replace("'$1'", '"$1"'),
            SUITES[release],
        ]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=MAKE_SECONDS_MAX, env=download_environment(), check=False
        )
        assert done.returncode == 0, f"no Debian image could be made: {done.stderr.strip()[-2000:]}"
        disk = Path(folder, "disk")
        write_bios_boot_loader(disk, Path(folder, "boot.img").read_bytes(), Path(folder, "core.img").read_bytes())
        disk.rename(image)
    return image


def debian_uefi_image(release: int) -> Path:
    """Return the same disk without its BIOS boot code, so that only UEFI can boot it."""
    hybrid = debian_image(release)
    image = hybrid.with_stem(f"{hybrid.stem}-uefi")
    if image.exists():
        return image
    with tempfile.TemporaryDirectory(dir=image.parent) as folder:
        disk = Path(folder, "disk")
        subprocess.run(["cp", "--sparse=always", hybrid, disk], check=True, timeout=MAKE_SECONDS_MAX)
        with disk.open("r+b") as file:
            file.write(bytes(BOOT_CODE_BYTES))
        disk.rename(image)
    return image


def write_bios_boot_loader(disk: Path, boot_image: bytes, core_image: bytes) -> None:
    """Write GRUB's two parts as grub-install does, which needs a block device."""
    boot_code = bytearray(boot_image[:BOOT_CODE_BYTES])
    core = bytearray(core_image)
    # The boot code loads the core's first sector, and that sector loads the rest.
    struct.pack_into("<Q", boot_code, 0x5C, BIOS_PARTITION_SECTOR)
    struct.pack_into("<Q", core, 0x1F4, BIOS_PARTITION_SECTOR + 1)
    with disk.open("r+b") as file:
        file.write(boot_code)
        file.seek(BIOS_PARTITION_SECTOR * SECTOR_BYTES)
        file.write(core)


if __name__ == "__main__":
    for number in SUITES:
        print(debian_image(number), flush=True)
    for name in NETWORK_STACKS:
        print(debian_image(13, name), flush=True)
    print(debian_uefi_image(13))
