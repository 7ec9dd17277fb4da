"""The disks of a Debian that was installed on another hypervisor, made from packages alone.

It has no cloud-init and no serial console, and its initramfs has no virtio. Its card is configured as `ens192`,
and a card with `PREPARED_MAC` keeps that name as the manual advises.
`bios.raw` boots with BIOS, and `uefi.raw` has its loader only in `EFI/debian`.

`python -m tests.soak.foreign_disks` makes both and prints their folder.
"""

import lzma
import os
import shlex
from pathlib import Path

from tests.deploy import images
from tests.provision import MMDEBSTRAP, cannot_run, required
from tests.soak.installer_cdrom import DPKG_OPTIONS as SMALL_SYSTEM
from tests.soak.installer_cdrom import KERNEL_OPTIONS, PACKAGES, RELEASE, ROOT_PASSWORD, XZ_MAGIC
from tests.support.guests.screen_text import font_in

HOST_NAME = "foreign"
PREPARED_MAC = "00:50:56:12:34:56"
ROOT_UUID = "5f0c1d7e-6a52-4b0e-9d1c-3b7f2a8e4c11"
DPKG_OPTIONS = (*SMALL_SYSTEM, "path-include=/lib/modules/*/kernel/block/*")  # sd_mod needs t10-pi
# A hook of mmdebstrap, before the packages are installed. Its argument is the new root.
PREPARE = f"""
mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/usr/share/initramfs-tools/modules.d"
printf 'MODULES=list\\nCOMPRESSLEVEL=1\\nRESUME=none\\n' >"$1/etc/initramfs-tools/conf.d/foreign"
printf '%s\\n' ahci sd_mod ext4 crc32c_generic >"$1/usr/share/initramfs-tools/modules.d/foreign"
mkdir -p "$1/etc/systemd/network"
printf '[Match]\\nMACAddress={PREPARED_MAC}\\n[Link]\\nName=ens192\\n' >"$1/etc/systemd/network/10-lan.link"
"""
# Runs in the new root, and leaves /tmp/bios.raw and /tmp/uefi.raw. It mounts nothing.
MAKE = f"""
if lsinitramfs /initrd.img | grep virtio; then exit 1; fi
echo 'root:{ROOT_PASSWORD}' | chpasswd
sed -i 's/^LOGIN_TIMEOUT.*/LOGIN_TIMEOUT 0/' /etc/login.defs
systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap \\
    fstrim.timer getty-static systemd-binfmt systemd-pstore modprobe@configfs modprobe@dm_mod modprobe@drm \\
    modprobe@efi_pstore modprobe@fuse
: >/etc/resolv.conf
echo {HOST_NAME} >/etc/hostname
echo 'UUID={ROOT_UUID} / ext4 defaults 0 0' >/etc/fstab
printf 'allow-hotplug ens192\\niface ens192 inet dhcp\\n' >>/etc/network/interfaces
mkdir -p /boot/grub /tmp/root/dev /tmp/root/proc /tmp/root/sys
echo 'search --fs-uuid --set=root {ROOT_UUID}' >/boot/grub/grub.cfg
printf 'linux /vmlinuz root=UUID={ROOT_UUID} {KERNEL_OPTIONS}\\ninitrd /initrd.img\\nboot\\n' >>/boot/grub/grub.cfg
cd /tmp
mkdir -m 1777 root/tmp
find / -mindepth 1 -maxdepth 1 ! -name dev ! -name proc ! -name sys ! -name tmp -exec cp -al -t root {{}} +
mke2fs -q -t ext4 -U {ROOT_UUID} -d root system.ext4 800M
truncate -s 1G bios.raw uefi.raw

echo 'start=1MiB, bootable' | sfdisk --quiet bios.raw
grub-mkimage -O i386-pc -p '(hd0,msdos1)/boot/grub' -o core.img biosdisk part_msdos ext2 search linux normal
dd status=none conv=notrunc of=bios.raw if=/usr/lib/grub/i386-pc/boot.img bs=440 count=1
dd status=none conv=notrunc of=bios.raw if=core.img seek=1
dd status=none conv=notrunc,sparse of=bios.raw if=system.ext4 bs=1M seek=1

printf 'label: gpt\\n1MiB,64MiB,U\\n65MiB,,L\\n' | sfdisk --quiet uefi.raw
mkfs.vfat -C -F 32 esp.img 65536 >/dev/null
mmd -i esp.img ::EFI ::EFI/debian
mcopy -i esp.img /usr/lib/shim/shimx64.efi.signed ::EFI/debian/shimx64.efi
mcopy -i esp.img /usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed ::EFI/debian/grubx64.efi
mcopy -i esp.img /boot/grub/grub.cfg ::EFI/debian/
dd status=none conv=notrunc,sparse of=uefi.raw if=esp.img bs=1M seek=1
dd status=none conv=notrunc,sparse of=uefi.raw if=system.ext4 bs=1M seek=65
cp /vmlinuz vmlinuz
"""


def foreign_disks() -> Path:
    """Return their folder, from the user's cache or newly made in some minutes."""
    if os.geteuid() != 0:
        cannot_run("a Debian root file system is made by root only; run this test as root")
    return images.cached("images", f"{RELEASE} {PACKAGES} {DPKG_OPTIONS} {PREPARE} {MAKE}", _build)


def kernel_font() -> dict[bytes, str]:
    kernel = (foreign_disks() / "vmlinuz").read_bytes()
    return font_in(lzma.LZMADecompressor().decompress(kernel[kernel.index(XZ_MAGIC) :]))


def _build(folder: Path) -> None:
    root = folder / "root"
    folder.mkdir(parents=True, exist_ok=True)
    options = (
        "--variant=minbase",
        f"--include={','.join(PACKAGES)}",
        *(f"--dpkgopt={option}" for option in DPKG_OPTIONS),
        f'--setup-hook=sh -ec {shlex.quote(PREPARE)} sh "$1"',
    )
    images.download("unshare", "--mount", required(MMDEBSTRAP).path, *options, images.SUITES[RELEASE], root)
    images.run_in_root(root, MAKE)
    for name in ("bios.raw", "uefi.raw", "vmlinuz"):
        (root / "tmp" / name).rename(folder / name)
    images.run("rm", "-r", "--one-file-system", root)


if __name__ == "__main__":
    print(foreign_disks())
