"""The disk from which all lab machines boot."""

import runpy
import shutil
from pathlib import Path

from tests.deploy import images
from tests.deploy.images import CLEAN, cached, run
from tests.deploy.roots import PLAYBOOKS, REPOSITORY

RELEASE = 12
PINS = REPOSITORY / "requirements/run.txt"
# What a container host takes from the machine that runs it, and what only a kernel of its own can use.
PACKAGES = "apparmor e2fsprogs kmod linux-image-amd64 nfs-kernel-server udev"

INSTALL = r"""
mount -t proc proc /proc
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
printf 'MODULES=list\nCOMPRESSLEVEL=1\n' | install -D /dev/stdin /etc/initramfs-tools/conf.d/lab
printf 'virtio_pci\nvirtio_blk\next4\ncrc32c_generic\n' | install -D /dev/stdin /usr/share/initramfs-tools/modules.d/lab
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends \
    -o DPkg::Options::=--force-unsafe-io /srv/lab/*.deb
rm -r /usr/sbin/policy-rc.d /srv/lab

echo '/dev/vda / ext4 defaults 0 0' >/etc/fstab
# The kernel's command line gives each machine its name and its address.
rm /etc/hostname
cat >/etc/systemd/system/lab-address.service <<'END'
[Unit]
Wants=sys-subsystem-net-devices-eth0.device network.target
After=sys-subsystem-net-devices-eth0.device
Before=network.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip address add ${LAB_ADDRESS}/24 dev eth0
ExecStart=ip link set eth0 up
[Install]
WantedBy=multi-user.target
END
systemctl enable lab-address
systemctl disable nfs-server

# Under emulation, each service and each module takes seconds to start.
systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer fstrim.timer \
    e2scrub_reap getty@tty1 getty-static nfs-blkmap rpc-statd-notify systemd-binfmt systemd-logind systemd-pstore \
    modprobe@configfs modprobe@dm_mod modprobe@drm modprobe@efi_pstore modprobe@fuse modprobe@loop
printf 'blacklist %s\n' aesni_intel crc32_pclmul crct10dif_pclmul ghash_clmulni_intel lpc_ich pcspkr qemu_fw_cfg \
    sha1_ssse3 sha256_ssse3 sha512_ssse3 >/etc/modprobe.d/lab.conf
echo 'UsePAM no' >/etc/ssh/sshd_config.d/lab.conf
usermod --password '*' root
# libvirt compiles a guest's profile several times in each start. These options leave the rules as they are.
printf 'Optimize=%s\n' no-expr-simplify compress-fast no-diff-encode >>/etc/apparmor/parser.conf

mkdir -m 700 -p /root/.ssh
ssh-keygen -q -t ed25519 -N '' -C lab -f /root/key
mv /root/key.pub /root/.ssh/authorized_keys
"""
# Ansible sends each task as a ZIP file of source code. Compiling it again is most of a task's time under emulation.
ZIP_CACHE = """
import hashlib, marshal, os, zipimport

def compile_once(path, source, compile_source=zipimport._compile_source):
    name = "/var/cache/zip_cache/" + hashlib.sha256(source).hexdigest()
    if not os.path.exists(name):
        with open(f"{name}.{os.getpid()}", "wb") as draft:
            marshal.dump(compile_source(path, source), draft)
        os.replace(draft.name, name)
    with open(name, "rb") as file:
        return marshal.loads(file.read())

zipimport._compile_source = compile_once
"""
# Does the slow step of the role beforehand, which then finds the release installed.
PACK = """
root=$1 wheels=$2 wheel=$3 release=$4 installer=$5 pins=$6
mkdir upper work tree
mount -t overlay overlay -o "volatile,lowerdir=$root,upperdir=upper,workdir=work" tree
install -D "$installer" tree/opt/sf/sf-deploy
install -D -m 644 -t "tree/opt/sf/wheels/$release" "$wheel"
cp -r "$wheels" tree/srv/wheels
PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels chroot tree /opt/sf/sf-deploy install "$release" "${wheel##*/}" <"$pins"
cp tree/boot/vmlinuz-* vmlinuz
cp tree/boot/initrd.img-* initrd
mv tree/root/key key
mke2fs -q -t ext4 -E lazy_itable_init=0,lazy_journal_init=0 -i 262144 -d tree root.raw 40G
umount tree
rm -r upper work tree
"""


def machine_root() -> Path:
    """The root of a container host, with a kernel, AppArmor and NFS."""
    packages = images.further_packages(RELEASE, PACKAGES)

    def build(root: Path) -> None:
        run("cp", "--archive", images.preinstalled_root(RELEASE), root)
        shutil.copytree(packages, root / "srv/lab")
        (root / "var/cache/zip_cache").mkdir()
        (root / "usr/lib/python3/dist-packages/zip_cache.py").write_text(ZIP_CACHE)
        (root / "usr/lib/python3/dist-packages/zip_cache.pth").write_text("import zip_cache\n")
        images.run_in_root(root, INSTALL)

    return cached("roots", f"{packages.name} {INSTALL} {ZIP_CACHE}", build)


def build_disk(folder: Path) -> None:
    """Write this checkout's wheel, `root.raw` with that wheel installed, `vmlinuz`, `initrd` and the SSH `key`."""
    folder.mkdir()
    wheel = images.build_wheel(folder)
    digest = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf.py"))["digest"]
    installer = PLAYBOOKS / "roles/sf/files/sf-deploy"
    arguments = (machine_root(), images.wheelhouse(RELEASE), wheel, digest([wheel, PINS]), installer, PINS)
    run("unshare", "--mount", "--net", f"--wd={folder}", *CLEAN, "sh", "-ec", PACK, "sh", *arguments)
