"""A CD-ROM that installs Debian on a blank disk, made from packages alone.

The installer runs on the screen. It asks for the host's name, and at its end for the removal of the CD-ROM. The result
is like a system installed by hand: no cloud-init, no serial console, no guest agent, and DHCP on the card's present
name.
The CD-ROM boots with BIOS and UEFI. It installs GRUB for the firmware that has booted it, with UEFI only in
`EFI/debian`.

`python -m tests.soak.installer_cdrom` makes the CD-ROM and prints its path.
"""

import lzma
import os
import shlex
from pathlib import Path

from tests.deploy import images
from tests.provision import MMDEBSTRAP, cannot_run, required
from tests.support.guests.screen_text import font_in

RELEASE = 12
XZ_MAGIC = b"\xfd7zXZ\x00"
ROOT_PASSWORD = "Typed-on-the-Screen_1"  # of a test's guest; it needs the shift key
NAME_PROMPT = "Name of the new system:"
EJECT_PROMPT = "Remove the disc, then press Enter."
FAILURE = "The installation has failed."
PACKAGES = (
    "dosfstools",
    "e2fsprogs",
    "efibootmgr",
    "fdisk",
    "grub-efi-amd64-signed",
    "grub-pc-bin",
    "grub2-common",
    "ifupdown",
    "isc-dhcp-client",
    "linux-image-amd64",
    "mtools",
    "shim-signed",
    "systemd-sysv",
    "udev",
    "xorriso",
    "zstd",
)
# Under emulation, each megabyte and each module that udev loads costs time. Without a driver for the display, the
# console keeps the firmware's mode.
KEPT_MODULES = (
    "crypto/crc* crypto/crct* drivers/acpi/button* drivers/ata/* drivers/block/loop* drivers/block/virtio* "
    "drivers/cdrom/* drivers/char/hw_random/* drivers/char/tpm/* drivers/input/evdev* drivers/net/*failover* "
    "drivers/net/ethernet/intel/e1000e/* drivers/net/virtio* drivers/net/vmxnet3/* drivers/scsi/s[cdr]* "
    "drivers/virtio/* fs/efivarfs/* fs/ext4/* fs/fat/* fs/isofs/* fs/jbd2/* fs/mbcache* fs/nls/* lib/* net/core/*"
)
DPKG_OPTIONS = (
    "force-unsafe-io",
    *(f"path-exclude=/usr/share/{folder}/*" for folder in ("doc", "info", "locale", "man")),
    "path-exclude=/lib/modules/*.ko",
    *(f"path-include=/lib/modules/*/kernel/{pattern}" for pattern in KEPT_MODULES.split()),
)
BOOT_MODULES = "ahci sd_mod sr_mod virtio_pci virtio_blk virtio_net e1000e vmxnet3 isofs loop ext4 crc32c_generic"
KERNEL_OPTIONS = "quiet no_timer_check"  # the check fails on a busy emulator
# For the kernel option `boot=cdrom` of initramfs-tools.
MOUNT_CDROM = """
mountroot() {
    mkdir /run/disc
    echo Looking for the disc.
    until mount -r -t iso9660 /dev/sr0 /run/disc || mount -r -t iso9660 /dev/sr1 /run/disc; do
        sleep 1
    done 2>/dev/null
    udevadm settle  # the card gets its name
    losetup /dev/loop0 /run/disc/system.ext4
    mount -r -t ext4 /dev/loop0 "$rootmnt"
}
"""
# Copies the file system as a whole, as the installers of appliances do. File by file, it takes minutes.
INSTALL = f"""#!/bin/sh -e
export PATH=/usr/sbin:/usr/bin
trap 'echo {FAILURE}; exec sh' EXIT
disk=/dev/vda
[ -b $disk ] || disk=/dev/sda
printf '\\nThis installs Debian on %s.\\n{NAME_PROMPT} ' $disk
read -r name

printf 'label: gpt\\n,1M,21686148-6449-6E6F-744E-656564454649\\n,64M,U\\n,,L\\n' | sfdisk --quiet $disk
dd if=/run/disc/system.ext4 of=${{disk}}3 bs=4M oflag=direct status=progress
mount -t ext4 -o noinit_itable ${{disk}}3 /mnt
for folder in dev proc sys; do mount --rbind /$folder /mnt/$folder; done
chroot /mnt resize2fs ${{disk}}3
uuid=$(blkid -p -o value -s UUID ${{disk}}3)
echo "UUID=$uuid / ext4 noinit_itable 0 0" >/mnt/etc/fstab
echo "$name" >/mnt/etc/hostname
rm /mnt/install
for card in /sys/class/net/e*; do
    printf 'allow-hotplug %s\\niface %s inet dhcp\\n' "${{card##*/}}" "${{card##*/}}" >>/mnt/etc/network/interfaces
done

if [ -d /sys/firmware/efi ]; then
    mount -t efivarfs efivarfs /mnt/sys/firmware/efi/efivars
    mkfs.vfat ${{disk}}2
    mkdir -p /mnt/boot/efi
    mount ${{disk}}2 /mnt/boot/efi
    # In any other folder, the signed GRUB prefers the settings of an inserted disc.
    chroot /mnt grub-install --target=x86_64-efi --uefi-secure-boot --bootloader-id=debian
    umount /mnt/boot/efi
else
    chroot /mnt grub-install --target=i386-pc $disk
fi
printf 'linux /vmlinuz root=UUID=%s {KERNEL_OPTIONS}\\ninitrd /initrd.img\\nboot\\n' "$uuid" >/mnt/boot/grub/grub.cfg
mount -o remount,ro /mnt
# The disc stays mounted, and its tray locked. Nothing more is read from it.
exec chroot /mnt sh -c 'echo "{EJECT_PROMPT}"; read -r _; reboot -ff'
"""
# A hook of mmdebstrap, before the packages are installed. Arguments: the new root, and the folder of the parts.
PREPARE = f"""
mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/usr/share/initramfs-tools/modules.d"
printf 'MODULES=list\\nCOMPRESSLEVEL=1\\nRESUME=none\\n' >"$1/etc/initramfs-tools/conf.d/disc"
printf '%s\\n' {BOOT_MODULES} >"$1/usr/share/initramfs-tools/modules.d/disc"
install -D "$2/mount-disc" "$1/etc/initramfs-tools/scripts/disc"
install "$2/install" "$1/install"
"""
# Runs in the new root, and leaves /tmp/cdrom.iso.
MAKE = f"""
echo 'root:{ROOT_PASSWORD}' | chpasswd
sed -i 's/^LOGIN_TIMEOUT.*/LOGIN_TIMEOUT 0/' /etc/login.defs
systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap \\
    fstrim.timer getty-static systemd-binfmt systemd-pstore modprobe@configfs modprobe@dm_mod modprobe@drm \\
    modprobe@efi_pstore modprobe@fuse
: >/etc/resolv.conf
mkdir -p /tmp/root/dev /tmp/root/proc /tmp/root/sys /tmp/disc/boot/grub /tmp/disc/.disk
cd /tmp
mkdir -m 1777 root/tmp
find / -mindepth 1 -maxdepth 1 ! -name dev ! -name proc ! -name sys ! -name tmp -exec cp -al -t root {{}} +
mke2fs -q -t ext4 -b 4096 -I 256 -d root disc/system.ext4 $(($(du -sm root | cut -f1) + 48))M

cp /vmlinuz /initrd.img disc/
echo installer >disc/.disk/info  # the signed GRUB finds its disc by this file
printf 'linux /vmlinuz boot=disc init=/install {KERNEL_OPTIONS}\\ninitrd /initrd.img\\nboot\\n' >disc/boot/grub/grub.cfg
grub-mkimage -O i386-pc-eltorito -p /boot/grub -o disc/bios.img biosdisk iso9660 linux normal
mformat -C -i disc/efi.img -T 16384 -h 64 -s 32 ::
mmd -i disc/efi.img ::EFI ::EFI/BOOT
mcopy -i disc/efi.img /usr/lib/shim/shimx64.efi.signed ::EFI/BOOT/BOOTX64.EFI
mcopy -i disc/efi.img /usr/lib/grub/x86_64-efi-signed/gcdx64.efi.signed ::EFI/BOOT/grubx64.efi
xorriso -as mkisofs -quiet -r -V INSTALLER -b bios.img -no-emul-boot -boot-load-size 4 -boot-info-table \\
    -eltorito-alt-boot -e efi.img -no-emul-boot -o disc.iso disc
"""


def installer_cdrom() -> Path:
    """Return the ISO file, from the user's cache or newly made in some minutes."""
    if os.geteuid() != 0:
        cannot_run("a Debian root file system is made by root only; run this test as root")
    inputs = f"{RELEASE} {PACKAGES} {DPKG_OPTIONS} {MOUNT_CDROM} {INSTALL} {PREPARE} {MAKE}"
    return images.cached("images", inputs, _build) / "installer.iso"


def kernel_font() -> dict[bytes, str]:
    """UEFI has no text mode, so the kernel draws its console, with a font of its own."""
    kernel = installer_cdrom().with_name("vmlinuz").read_bytes()
    return font_in(lzma.LZMADecompressor().decompress(kernel[kernel.index(XZ_MAGIC) :]))


def _build(folder: Path) -> None:
    root = folder / "root"
    parts = folder / "parts"
    parts.mkdir(parents=True)
    (parts / "install").write_text(INSTALL)
    (parts / "mount-disc").write_text(MOUNT_CDROM)
    options = (
        "--variant=minbase",
        f"--include={','.join(PACKAGES)}",
        *(f"--dpkgopt={option}" for option in DPKG_OPTIONS),
        f'--setup-hook=sh -ec {shlex.quote(PREPARE)} sh "$1" {shlex.quote(str(parts))}',
    )
    images.download("unshare", "--mount", required(MMDEBSTRAP).path, *options, images.SUITES[RELEASE], root)
    images.run_in_root(root, MAKE)
    (root / "tmp/disc.iso").rename(folder / "installer.iso")
    (root / "tmp/disc/vmlinuz").rename(folder / "vmlinuz")
    images.run("rm", "-r", "--one-file-system", root, parts)


if __name__ == "__main__":
    print(installer_cdrom())
