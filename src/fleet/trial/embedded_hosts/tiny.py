"""The image `tiny`: the distribution's kernel and an initramfs of busybox and dropbear.

With Debian's kernel it boots in 96 MiB. It prints `FLEET-UP`, reads a cloud-init NoCloud seed, takes its addresses from
there or by DHCP, and serves SSH on port 22 and a page on port 80. The ACPI power button turns it off. The root disk is
formatted if it is empty and is mounted at `/data`, where the SSH host key is kept too. Data disks are only linked, as
`/dev/disk/by-id/virtio-NAME`.

The serial port and the screen each have a root shell, and `service ssh stop|start` switches the SSH server. User data
that starts with `#!` runs at each boot until it has once reached its end.
"""

import gzip
import lzma
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.trial.embedded_hosts.requirements import CannotRunHosts

# `build` adds their dependencies, which it reads from the module files.
MODULES: Final = (
    "virtio_pci",
    "virtio_blk",
    "virtio_net",
    "virtio_balloon",
    "virtio-rng",
    "isofs",
    "i8042",
    "atkbd",
    "evdev",
    "button",
    "pvpanic-mmio",
    "pvpanic-pci",
)
LOADER: Final = "/lib64/ld-linux-x86-64.so.2"
ELF_HEAD_BYTES: Final = 4096  # a program that needs libraries names its loader here
COMMAND_SECONDS_MAX: Final = 30

INIT: Final = r"""#!/bin/busybox sh
/bin/busybox mkdir -p /proc /sys /dev /seed /tmp /run /var/log /root/.ssh /www /data /usr
/bin/busybox ln -s lib /lib64
/bin/busybox ln -s ../bin /usr/bin
/bin/busybox ln -s ../lib /usr/lib
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/pts
mount -t devpts devpts /dev/pts
exec </dev/ttyS0 >/dev/ttyS0 2>&1
echo FLEET-UP
for module in $(cat /modules/order); do insmod /modules/$module; done

# Listen before the first look at the disks, so that none is missed.
mkdir -p /dev/disk/by-id
uevent /etc/hotplug &
for try in $(seq 100); do grep -q " $! " /proc/net/netlink && break; done

name=tiny
uuid=
data=
for disk in /dev/vd? /dev/sr?; do
  serial=
  read -r serial 2>/dev/null <"/sys/block/${disk#/dev/}/serial"
  [ -z "$serial" ] || ln -sf "../../${disk#/dev/}" "/dev/disk/by-id/virtio-$serial"
  [ "${serial:-root}" = root ] || continue
  # the label of an ISO 9660 file system
  case $(dd if="$disk" bs=1 skip=32808 count=6 2>/dev/null) in
  cidata | CIDATA) mount -t iso9660 -o ro "$disk" /seed ;;
  *) data=${data:-$disk} ;;
  esac
done
# A guest without disk space has a disk of 0 sectors.
if [ -b "$data" ] && [ "$(cat "/sys/block/${data#/dev/}/size")" -gt 2048 ]; then
  [ "$(head -c 65536 "$data" | tr -d '\0' | wc -c)" != 0 ] || mke2fs -I 128 -i 524288 "$data" >/dev/null
  mount -t ext4 "$data" /data && mkdir -p /data/ssh && ln -s /data/ssh /etc/dropbear
fi
# A snapshot has only what is on the disk, so write files within about a second.
echo 50 >/proc/sys/vm/dirty_expire_centisecs
echo 50 >/proc/sys/vm/dirty_writeback_centisecs
mkdir -p /etc/dropbear
if [ -f /seed/meta-data ]; then
  while read -r key value; do
    value=${value#[\"\']}
    value=${value%[\"\']}
    case $key in
    instance-id:) uuid=$value ;;
    local-hostname:) name=$value ;;
    -) echo "$value" ;;
    esac
  done </seed/meta-data >/root/.ssh/authorized_keys
fi
hostname "$name"
echo "127.0.0.1 localhost $name" >/etc/hosts
echo "<!doctype html><title>$name</title><h1>$name</h1><p>instance $uuid" >/www/index.html
printf '\033[H\033[J\033[1m%s\033[m\ninstance %s\n\n%s' "$name" "$uuid" \
  'This is a root shell. Try `ip addr`, `free` or `top`. Ctrl-Alt-Del reboots.' >/dev/tty1
chmod -R go= /root
if [ "$(head -c 2 /seed/user-data 2>/dev/null)" = '#!' ] && [ ! -e "/data/.user-data-ran.$uuid" ]; then
  cp /seed/user-data /run/user-data
  chmod 700 /run/user-data
  echo "::once:/etc/run-user-data $uuid" >>/etc/inittab
fi

# Use the memory that a resize adds.
echo online >/sys/devices/system/memory/auto_online_blocks

ip link set lo up
for interface in $(cd /sys/class/net && ls -d eth*); do
  /etc/connect "$interface" "$name"
done
exec /bin/init
"""
# Reads `network-config` only in the layout that fleet writes: one value on each line, and `match` first.
CONNECT: Final = r"""#!/bin/sh
interface=$1
read -r own_mac <"/sys/class/net/$interface/address"
ip link set "$interface" up

add_default_route() { ip "$1" route add default via "$gateway" dev "$interface" metric "$value"; }
add_route() {
  case $destination in
  0.0.0.0/0) family=-4 ;;
  ::/0) family=-6 ;;
  *) return ;;
  esac
  add_default_route $family 2>/dev/null && return
  # The gateway is outside the subnet.
  ip $family route add "$gateway" dev "$interface" metric "$value"
  add_default_route $family
}

uses_dhcp=true
addresses=
domains=
export route_metric=0
[ ! -f /seed/network-config ] || while IFS= read -r line; do
  value=${line##* }
  value=${value//\'/}
  case $line in "      macaddress: "*) mac=$value ;; esac
  [ "$mac" = "$own_mac" ] || continue
  case $line in
  "    dhcp4: "*) uses_dhcp=$value ;;
  "      route-metric: "*) route_metric=$value ;;
  "    mtu: "*) ip link set "$interface" mtu "$value" ;;
  "    - to: "*) destination=$value ;;
  "      via: "*) gateway=$value ;;
  "      metric: "*) add_route ;;
  "    gateway6: "*) ip -6 route add default via "$value" dev "$interface" ;;
  "    - "*) ip addr add "$value" dev "$interface" && addresses="$addresses ${value%/*}" ;;
  "      addresses:") dns_list=servers ;;
  "      search:") dns_list=domains ;;
  "      - "*)
    if [ $dns_list = servers ]; then echo "nameserver $value" >>/etc/resolv.conf; else domains="$domains $value"; fi
    ;;
  esac
done </seed/network-config

[ -z "$domains" ] || echo "search$domains" >>/etc/resolv.conf
if [ -n "$addresses" ]; then
  /etc/announce "$interface" $addresses &
fi
if [ "$uses_dhcp" = true ]; then
  udhcpc -f -S -i "$interface" -s /etc/lease -x "hostname:$2" -A 3 >/dev/null 2>&1 &
fi
"""
ANNOUNCE: Final = r"""#!/bin/sh
interface=$1
shift
listens() { netstat -ltn | grep -q ":$1 "; }
# An address can be there before init has started the servers, and clients connect as soon as they see its line.
until listens 80; do sleep 0.1; done
until listens 22 || [ -e /run/ssh-stopped ]; do sleep 0.1; done
for address in "$@"; do echo "$interface has the address $address"; done >/dev/ttyS0
"""
HOTPLUG: Final = r"""#!/bin/sh
case "$ACTION $SUBSYSTEM $DEVTYPE" in
"add cpu ") echo 1 >"/sys$DEVPATH/online" ;;
"add block disk")
  read -r serial 2>/dev/null <"/sys$DEVPATH/serial"
  [ -z "$serial" ] || ln -sf "../../$DEVNAME" "/dev/disk/by-id/virtio-$serial"
  ;;
"remove block disk")
  for link in /dev/disk/by-id/*; do
    [ "$(readlink "$link")" != "../../$DEVNAME" ] || rm "$link"
  done
  ;;
esac
"""
LEASE: Final = r"""#!/bin/sh
case $1 in
deconfig) ip -4 addr flush dev "$interface" ;;
bound | renew)
  ip addr replace "$ip/$mask" dev "$interface"
  [ -z "$router" ] || ip route replace default via "${router%% *}" dev "$interface" metric "$route_metric"
  for server in $dns; do
    grep -qsxF "nameserver $server" /etc/resolv.conf || echo "nameserver $server" >>/etc/resolv.conf
  done
  [ "$1" != bound ] || /etc/announce "$interface" "$ip"
  ;;
esac
"""
RUN_USER_DATA: Final = r"""#!/bin/sh
exec </dev/null >/dev/ttyS0 2>&1
/run/user-data
status=$?
touch "/data/.user-data-ran.$1"
sync
echo "the user data ended with status $status"
"""
SSH_SERVER: Final = r"""#!/bin/sh
while [ -e /run/ssh-stopped ]; do sleep 0.2; done
exec /bin/dropbear -F -R -s
"""
SERVICE: Final = r"""#!/bin/sh
case "$1 $2" in
"ssh start") rm -f /run/ssh-stopped ;;
"ssh stop") touch /run/ssh-stopped; kill $(pidof dropbear) 2>/dev/null || true ;;
*) echo "usage: service ssh start|stop" >&2; exit 2 ;;
esac
"""
INITTAB: Final = """\
ttyS0::respawn:-/bin/sh
tty1::respawn:-/bin/sh
::respawn:/etc/ssh-server
::respawn:/bin/httpd -f -p 80 -h /www
::respawn:/bin/acpid -f
::ctrlaltdel:/bin/reboot
::shutdown:/bin/umount -r /data 2>/dev/null
"""


@dataclass(frozen=True)
class Kernel:
    image: Path
    modules: Path  # a folder that has them at any depth


def build(kernel: Kernel, root: Path, target: Path) -> None:
    """Write `vmlinuz` and `initramfs` into `target`. `root` has the unpacked programs. Raises `CannotRunHosts`."""
    (target / "vmlinuz").write_bytes(kernel.image.read_bytes())

    found = {path.name.split(".")[0].replace("-", "_"): path for path in kernel.modules.glob("**/*.ko*")}
    modules: dict[str, bytes] = {}

    def add(name: str) -> None:
        path = found.get(name)  # absent: built into the kernel
        if path is None or name in modules:
            return
        content = _read_module(path, root)
        needed = b",".join(re.findall(rb"\0depends=([^\0]*)\0", content))
        for other in needed.decode().split(","):
            add(other.replace("-", "_"))
        modules[name] = content

    for name in MODULES:
        add(name.replace("-", "_"))

    busybox = _program("busybox", root)
    if LOADER.encode() in busybox.read_bytes()[:ELF_HEAD_BYTES]:
        raise CannotRunHosts(f"{busybox} needs libraries; install a statically linked busybox")
    dropbear = _program("dropbear", root)
    files: dict[str, tuple[int, bytes]] = {
        "init": (0o755, INIT.encode()),
        "etc/hotplug": (0o755, HOTPLUG.encode()),
        "etc/connect": (0o755, CONNECT.encode()),
        "etc/announce": (0o755, ANNOUNCE.encode()),
        "etc/lease": (0o755, LEASE.encode()),
        "etc/run-user-data": (0o755, RUN_USER_DATA.encode()),
        "etc/ssh-server": (0o755, SSH_SERVER.encode()),
        "etc/profile": (0o644, b"export HOME=/root PS1='\\h:\\w# '\ncd\n"),
        "bin/service": (0o755, SERVICE.encode()),
        "bin/bash": (0o755, b'#!/bin/sh\nexec sh "$@"\n'),  # most scripts ask for it, and few need more than sh
        "etc/inittab": (0o644, INITTAB.encode()),
        "etc/passwd": (0o644, b"root:x:0:0:root:/root:/bin/sh\n"),
        "etc/group": (0o644, b"root:x:0:\n"),
        "etc/shells": (0o644, b"/bin/sh\n"),
        "etc/acpi/PWRF/00000080": (0o755, b"#!/bin/sh\nexec poweroff\n"),
        "bin/busybox": (0o755, busybox.read_bytes()),
        "bin/dropbear": (0o755, dropbear.read_bytes()),
        "modules/order": (0o644, "\n".join(modules).encode()),
        **{f"modules/{name}": (0o644, content) for name, content in modules.items()},
    }
    for library in libraries_of(dropbear, root):
        files[f"lib/{library.name}"] = (0o755, library.read_bytes())
    (target / "initramfs").write_bytes(gzip.compress(newc_archive(files), 6, mtime=0))


def find_program(name: str, root: Path) -> Path | None:
    return next((path for path in (root / "usr/bin" / name, root / "usr/sbin" / name) if path.exists()), None)


def _program(name: str, root: Path) -> Path:
    found = find_program(name, root) or find_program(name, Path("/"))
    if found is None:
        raise CannotRunHosts(f"the guests' image cannot be built without {name}; install it")
    return found


def _read_module(path: Path, root: Path) -> bytes:
    match path.suffix:
        case ".xz":
            return lzma.decompress(path.read_bytes())
        case ".gz":
            return gzip.decompress(path.read_bytes())
        case ".zst":
            return _output([_program("zstd", root), "--decompress", "--stdout", path], root)
    return path.read_bytes()


def libraries_of(program: Path, root: Path) -> list[Path]:
    listing = _output([LOADER, "--list", program], root).decode()
    return [Path(path) for path in re.findall(r"(?m)^\s*(?:\S+ => )?(/.+) \(0x", listing)]


def _output(command: list[str | Path], root: Path) -> bytes:
    environment = {"LD_LIBRARY_PATH": str(root / "usr/lib/x86_64-linux-gnu")}
    done = subprocess.run(command, env=environment, capture_output=True, timeout=COMMAND_SECONDS_MAX, check=False)
    if done.returncode != 0:
        raise CannotRunHosts(f"the guests' image cannot be built: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout


def newc_archive(files: dict[str, tuple[int, bytes]]) -> bytes:
    """Return a cpio archive in the kernel's newc format. `files` maps paths to permissions and content."""
    folders = sorted({str(folder) for path in files for folder in Path(path).parents} - {"."})
    entries = [(path, 0o40755, b"") for path in folders]
    entries += [(path, 0o100000 | mode, content) for path, (mode, content) in files.items()]
    archive = bytearray()
    for number, (path, mode, content) in enumerate([*entries, ("TRAILER!!!", 0, b"")], start=1):
        name = path.encode() + b"\0"
        header = (number, mode, 0, 0, 1, 0, len(content), 0, 0, 0, 0, len(name), 0)
        archive += b"070701" + b"".join(b"%08X" % value for value in header) + name
        archive += bytes(-len(archive) % 4) + content
        archive += bytes(-len(archive) % 4)
    return bytes(archive)
