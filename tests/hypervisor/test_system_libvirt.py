"""NAT networks and CPU quotas: libvirtd runs as root, as installed, in namespaces of its own."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from fleet.hypervisor.contract import DomainSpec
from fleet.model.sizes import Size
from tests.hypervisor.conftest import STOP_SECONDS_MAX, TinyImage
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_tiny
from tests.provision import DNSMASQ, IPTABLES, cannot_run, required
from tests.servers import wait_until

pytestmark = pytest.mark.system

START_SECONDS_MAX = 60
BOOT_SECONDS_MAX = 120
UUID = "8d1c7b1e-0000-4000-8000-000000000001"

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
ip link set lo up
virtlogd --daemon
libvirtd &
wait $!  # the shell is process 1 and collects what ends
"""
NETWORK = """
<network>
  <name>default</name><forward mode='nat'/><bridge name='virbr0'/>
  <ip address='192.168.122.1' netmask='255.255.255.0'>
    <dhcp><range start='192.168.122.2' end='192.168.122.254'/></dhcp>
  </ip>
</network>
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
        wait_until(lambda: socket.exists() or host.poll() is not None, seconds=START_SECONDS_MAX, what="libvirtd")
        assert host.poll() is None, (folder / "log").read_text()
        yield host, f"qemu+unix:///system?socket={socket}"
    finally:
        host.kill()
        host.wait(STOP_SECONDS_MAX)


@pytest.fixture
def nat_host(host_packages, hosts_folder):
    required(DNSMASQ)
    required(IPTABLES)
    with system_libvirt(host_packages, hosts_folder) as started:
        yield started


@pytest.fixture
def cpu_cgroup():
    group = Path(f"/sys/fs/cgroup/cpu/fleet-test-{os.getpid()}")
    if group.parent.is_symlink() or not os.access(group.parent, os.W_OK):
        pytest.skip("needs a writable cgroup v1 hierarchy that has only the cpu controller")
    group.mkdir()
    yield group
    remove = ["find", group, "-depth", "-type", "d", "-delete"]
    wait_until(lambda: subprocess.call(remove) == 0, seconds=STOP_SECONDS_MAX, what="an empty cgroup")


@pytest.mark.soak
def test_guest_that_keeps_its_vcpus_has_a_quota_until_it_grows_or_stops(host_packages, hosts_folder, cpu_cgroup):
    def allowed_cpus():
        [group] = cpu_cgroup.glob("machine/qemu-*")
        quota, period = (int((group / f"cpu.cfs_{name}_us").read_text()) for name in ("quota", "period"))
        return None if quota < 0 else quota / period

    load_binding(host_packages)
    with system_libvirt(host_packages, hosts_folder, str(cpu_cgroup)) as (_, uri):
        driver = open_driver(uri, hosts_folder / "node")
        driver.create(DomainSpec(uuid=UUID, name="web", cpus=3, memory_mb=96, disk_gb=1))
        for cpus, allowed in ((1, 1), (3, None), (2, 2)):
            driver.resize(UUID, Size(cpus, 96, 1))
            assert (allowed_cpus(), driver.domains()[0].vcpus) == (allowed, cpus)
        driver.stop(UUID, force=True)
        driver.start(UUID)
        assert (allowed_cpus(), driver.sizes(UUID).current.cpus) == (None, 2)


def test_guest_on_nat_network_has_address(
    nat_host, host_packages: Path, hosts_folder: Path, tiny_image: TinyImage
) -> None:
    (host, uri), folder, libvirt = nat_host, hosts_folder / "node", load_binding(host_packages)
    driver = open_driver(uri, folder, networks="nat=libvirt:default,lan=bridge:br9")
    abilities = driver.abilities()
    assert abilities is not None
    assert abilities.networks == ()
    libvirt.open(uri).networkCreateXML(NETWORK)

    spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=96, disk_gb=1, boot=put_tiny(tiny_image, folder))
    old = os.umask(0o077)  # the daemons' umask
    try:
        driver.create(spec)
    finally:
        os.umask(old)
    wait_until(lambda: bool(driver.guest(UUID).addresses), seconds=BOOT_SECONDS_MAX, what="the guest's address")

    guest = driver.guest(UUID)
    [address] = guest.addresses
    assert address.startswith("192.168.122.")
    assert not guest.ports
    wait_until(
        lambda: f"has the address {address}".encode() in driver.console(UUID, 0, 100_000).content,
        seconds=BOOT_SECONDS_MAX,
        what="the same address on the console",
    )
    fetch = f"import urllib.request as r; print(r.urlopen('http://{address}/', timeout={BOOT_SECONDS_MAX}).read())"
    [init] = Path(f"/proc/{host.pid}/task/{host.pid}/children").read_text().split()
    page = subprocess.run(
        ["nsenter", "--net", "--target", init, sys.executable, "-c", fetch],
        capture_output=True,
        text=True,
        timeout=2 * BOOT_SECONDS_MAX,
        check=True,
    )
    assert UUID in page.stdout

    driver.delete(UUID)

    assert list(driver.domains()) == []
