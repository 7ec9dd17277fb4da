"""Container hosts: Debian under systemd-nspawn, with SSH, on this machine's kernel.

`python -m tests.deploy.container_hosts --help` starts them for manual work.
"""

import argparse
import contextlib
import json
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.deploy import bytecode_cache, images
from tests.deploy.images import CLEAN, run
from tests.deploy.site import PrivateNetwork, descendant, new_site, wait_until
from tests.provision import SYSTEMD_NSPAWN, required

REFERENCE = {"c1": 12, "h1": 12, "h2": 12}
SHARED_FOLDER = "/mnt/shared"  # the same folder on all hosts, in the place of NFS

CREATE = """
cd "$1"; name=$2 image=$3 sitecustomize=$4
mkdir -p $name/upper $name/work $name/root
mount -t overlay overlay -o "volatile,lowerdir=$image,upperdir=$name/upper,workdir=$name/work" $name/root
install -D -m 600 key.pub $name/root/root/.ssh/authorized_keys
mkdir -p bytecode shared
cp "$sitecustomize" $name/root/etc/python3.*/sitecustomize.py
cp hosts $name/root/etc/hosts
echo $name > $name/root/etc/hostname
tr -d - < /proc/sys/kernel/random/uuid > $name/root/etc/machine-id
"""
CONNECT = """
name=$1 address=$2
mac=$(printf 02:00:00:00:00:%02x ${address##*.})
ip netns add $name
ip link add name $name up master site type veth peer name eth0 address $mac netns $name
ip -n $name address add $address/24 dev eth0
ip -n $name link set lo up
ip -n $name link set eth0 up
"""
# systemd-nspawn exits with 133 when the host reboots. Debian 13 boots only with cgroup v2.
# The network namespace outlives a boot, and libvirt cannot start a network whose bridge is left over.
BOOT = """
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
while boot=$(date +%s%N); (
    for group in $CGROUPS; do mkdir -p $group/$boot && echo 0 > $group/$boot/cgroup.procs; done
    ip -n $HOST -brief link show type bridge | while read -r bridge _; do ip -n $HOST link delete dev $bridge; done
    exec "$@"
); [ $? = 133 ]; do :; done
"""
OFFER_PACKAGES = f"""
echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/fast
cd /root/debs
{images.INDEX} >> /srv/packages/Packages
mv *.deb /srv/packages
"""


class ContainerHost:
    def __init__(self, site: PrivateNetwork, name: str, release: int) -> None:
        self.site = site
        self.name = name
        self.address = site.addresses[name]
        self.release = release
        self.cgroups = [group / name for group in site.cgroups]

    def create(self, root: Path) -> None:
        """Give the host its network, and a writable layer on top of `root`."""
        self.site.run("sh", "-ec", CREATE, "sh", self.site.folder, self.name, root, bytecode_cache.__file__)
        self.connect()

    def connect(self) -> None:
        self.site.run("sh", "-ec", CONNECT, "sh", self.name, self.address)

    def start(self) -> None:
        folder = self.site.folder / self.name
        command = [
            *(*self.site.enter, f"HOST={self.name}", f"CGROUPS={' '.join(map(str, self.cgroups))}"),
            *("sh", "-c", BOOT, "sh"),
            *("nsenter", f"--net=/run/netns/{self.name}"),  # else /sys would list the interfaces of the controller
            *(str(required(SYSTEMD_NSPAWN).path), f"--directory={folder}/root", f"--machine={self.name}"),
            *("--register=no", "--keep-unit", "--resolv-conf=off", "--timezone=off", "--link-journal=no"),
            *(f"--network-namespace-path=/run/netns/{self.name}", "--console=pipe", "--boot"),
            f"--bind-ro={images.wheelhouse(self.release)}:/srv/wheels",
            f"--bind={self.site.folder}/bytecode:{bytecode_cache.FOLDER}",
            f"--bind={self.site.folder}/shared:{SHARED_FOLDER}",
            "--capability=CAP_NET_ADMIN",
        ]
        with (folder / "console.log").open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.site.processes.append(self.process)
        (folder / "pid").write_text(str(self.process.pid))  # another process may use kept hosts

    def wait_for_boot(self) -> None:
        def booted() -> bool:
            assert self.process.poll() is None, (self.site.folder / self.name / "console.log").read_text()[-2000:]
            return self.site.run("ssh", self.name, "systemctl is-active basic.target", check=False) == "active"

        wait_until(booted, f"{self.name} boots")

    @property
    def init(self) -> int | None:
        pid = int((self.site.folder / self.name / "pid").read_text())
        return descendant(pid, 3)  # nsenter, sh, systemd-nspawn, systemd

    def path(self, name: str) -> Path:
        return Path(f"/proc/{self.init}/root{name}")

    def run(self, script: str, *, check: bool = True, stdin: str = "") -> str:
        """Run a script as root, also while the host is disconnected."""
        return run("nsenter", f"--target={self.init}", "--all", *CLEAN, "bash", "-ec", script, check=check, stdin=stdin)

    def offer(self, packages: Path) -> None:
        """Add a folder of `images.further_packages` to the host's repository."""
        shutil.copytree(packages, self.path("/root/debs"), dirs_exist_ok=True)
        self.run(OFFER_PACKAGES)

    def unit(self, name: str, prop: str) -> str:
        return self.run(f"systemctl show --value --property={prop} {name}")

    def reboot(self) -> None:
        before = self.init
        self.run("systemctl reboot", check=False)
        wait_until(lambda: self.init not in {before, None}, f"{self.name} shuts down")
        self.wait_for_boot()

    def shut_down(self) -> None:
        self.run("systemctl poweroff", check=False)
        self.process.wait(300)

    @contextlib.contextmanager
    def crashed(self) -> Iterator[None]:
        (self.cgroups[0] / "cgroup.kill").write_text("1")
        self.process.wait(300)
        wait_until(lambda: "populated 0" in (self.cgroups[0] / "cgroup.events").read_text(), f"{self.name} is down")
        try:
            yield
        finally:
            self.start()
            self.wait_for_boot()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        (self.cgroups[0] / "cgroup.freeze").write_text("1")
        try:
            yield
        finally:
            (self.cgroups[0] / "cgroup.freeze").write_text("0")

    @contextlib.contextmanager
    def disconnected(self) -> Iterator[None]:
        self.site.run("ip", "link", "set", "dev", self.name, "nomaster")
        try:
            yield
        finally:
            self.site.run("ip", "link", "set", "dev", self.name, "master", "site")


@contextlib.contextmanager
def boot(releases: Mapping[str, int] = REFERENCE, *, empty: bool = False) -> Iterator[PrivateNetwork]:
    """Boot one host for each name, with that Debian release. Empty hosts have only SSH and Python."""
    image = images.empty_root if empty else images.preinstalled_root
    with new_site(releases) as site:
        site.start()
        site.hosts = {name: ContainerHost(site, name, release) for name, release in releases.items()}
        for host in site.hosts.values():
            host.create(image(host.release))
            host.start()
        for host in site.hosts.values():
            host.wait_for_boot()
        yield site


def has_room(control: ContainerHost, create_command: str) -> bool:
    """False also while the API is down. The exit code does not tell, because a refused dry run exits with 0."""
    answer = control.run(f". /etc/sf/admin.sh; fleet --json {create_command} --dry-run", check=False)
    return bool(answer) and json.loads(answer).get("outcome") == "ranked"


def qemu_pids(host: ContainerHost) -> list[str]:
    return host.run("pgrep -f '^[^ ]*qemu-system.* guest='", check=False).split()


def main() -> None:
    parser = argparse.ArgumentParser(description="Keep container hosts up until SIGINT or SIGTERM.")
    parser.add_argument("hosts", nargs="*", default=REFERENCE, metavar="NAME[:RELEASE]", help="default: c1 h1 h2")
    parser.add_argument("--empty", action="store_true", help="preinstall only SSH and Python")
    options = parser.parse_args()
    releases = {host.partition(":")[0]: int(host.partition(":")[2] or 12) for host in options.hosts}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt), boot(releases, empty=options.empty) as site:
        site.write_inventory(sf_fleet_wheel=str(images.build_wheel(site.folder)))
        (enter,) = site.enter
        print(f"{enter} ansible-playbook -i {site.inventory}/hosts.yml site.yml\n{enter} ssh HOST", flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
