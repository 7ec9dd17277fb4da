"""libvirtd as root, as it is installed, in namespaces of its own. QEMU runs as another user."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

from tests.hypervisor.conftest import STOP_SECONDS_MAX, libvirtd_listens
from tests.provision import cannot_run
from tests.servers import wait_until

START_SECONDS_MAX = 60

# $1 has the packages, $2 is an empty folder. /dev, /etc, /run and /var are covered, so the machine's own stay the same.
HOST = r"""
set -e
mount -t overlay overlay -o "lowerdir=$1/root/usr:/usr" /usr
mkdir "$2/run" "$2/layers"
mount -t tmpfs layers "$2/layers"
for name in dev etc var; do
  mkdir "$2/layers/$name" "$2/layers/$name.work"
  mount -t overlay overlay -o "lowerdir=/$name,upperdir=$2/layers/$name,workdir=$2/layers/$name.work" /$name
done
mount -t devpts devpts /dev/pts
rm -f /dev/kvm  # while it is there and of no use, libvirt examines QEMU again at every call
mount --bind "$2/run" /run
umount --lazy /sys
mount -t sysfs sysfs /sys  # with the interfaces of this namespace
if [ "$CGROUP" ]; then
  mount -t tmpfs cgroups /sys/fs/cgroup
  mount --mkdir -t cgroup -o cpu cgroup /sys/fs/cgroup/cpu
fi
mkdir -p /etc/libvirt /var/log/libvirt
# QEMU's user as Debian's package adds it
echo libvirt-qemu:x:64055:64055::/:/usr/sbin/nologin >>/etc/passwd
printf '%s\n' libvirt-qemu:x:64055: kvm:x:64056: >>/etc/group
cat >/etc/libvirt/qemu.conf <<END
security_driver = "none"
cgroup_controllers = [${CGROUP:+'cpu'}]
namespaces = []
END
echo 'auth_unix_rw = "none"' >/etc/libvirt/libvirtd.conf
echo "host_uuid = \"$(cat /proc/sys/kernel/random/uuid)\"" >>/etc/libvirt/libvirtd.conf  # or no guest could migrate
ip link set lo up
virtlogd --daemon
libvirtd &
wait $!  # the shell is process 1 and collects what ends
"""


@contextmanager
def system_libvirt(packages: Path, folder: Path, cgroup: str = "") -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """Yield the process and the URI. `cgroup` becomes the root of its cpu controller."""
    if os.geteuid() != 0:
        cannot_run("only root can run libvirt's system daemon")
    # QEMU runs as a separate user, which needs access to the guest's files.
    (folder / "node/guests").mkdir(parents=True)
    for passage in (folder, folder / "node", folder / "node/guests"):
        passage.chmod(0o711)
    join = ["env", f"CGROUP={cgroup}", "sh", "-ec", '[ -z "$CGROUP" ] || echo $$ >"$CGROUP/tasks"; exec "$@"', "sh"]
    namespaces = ["unshare", "--mount", "--net", "--cgroup", "--pid", "--fork", "--kill-child", "--mount-proc"]
    with (folder / "log").open("wb") as log:
        host = subprocess.Popen([*join, *namespaces, "sh", "-c", HOST, "sh", packages, folder], stdout=log, stderr=log)
    try:
        socket = folder / "run/libvirt/libvirt-sock"
        wait_until(
            lambda: libvirtd_listens(folder) or host.poll() is not None, seconds=START_SECONDS_MAX, what="libvirtd"
        )
        assert host.poll() is None, (folder / "log").read_text()
        yield host, f"qemu+unix:///system?socket={socket}"
    finally:
        # unshare ends when its child has, and that is the last process of its namespace to end.
        for init in psutil.Process(host.pid).children() if host.poll() is None else ():
            init.kill()
        host.wait(STOP_SECONDS_MAX)
